"""What a process that may be PID 1 sees to before anything else: import this first.

The kernel drops signals that PID 1 has no handler for, and a `docker stop` may come while modules
are still being imported. What Go's runtime ignores must end nobody: log rotation sends SIGUSR1, for
one. Whoever starts us may have blocked signals that root waits for.

A descriptor below 3 that is closed would become a lock or a listening socket, which what a child
makes of its output would then replace. To a file that a shell's `>` has opened everybody appends:
the log opens it anew, and whoever shares the old descriptor would write over its lines.

etcd ignores OpenSSL's variables. They are removed before OpenSSL reads them, also for a member that
was not started by `bin/trouped`. The system's openssl.cnf is the machine's policy and applies.

While modules are loaded there is no garbage to look for: whoever goes on for long turns that on
again.
"""

from __future__ import annotations

import contextlib
import fcntl
import gc
import os
import signal
import stat

SIGNALS = (signal.SIGTERM, signal.SIGINT)
IGNORED = (
    signal.SIGUSR1,
    signal.SIGUSR2,
    signal.SIGPIPE,
    signal.SIGALRM,
    signal.SIGVTALRM,
    signal.SIGPROF,
    signal.SIGXCPU,
    signal.SIGXFSZ,
    signal.SIGIO,
    signal.SIGPWR,
    *range(signal.SIGRTMIN + 1, signal.SIGRTMAX + 1),
)
"""By Go's runtime, and so by etcd, besides those that do nothing anyway. Children inherit that."""
OPENSSL_VARIABLES = ("OPENSSL_CONF", "OPENSSL_CONF_INCLUDE", "OPENSSL_MODULES", "OPENSSL_ENGINES")


def prepare() -> None:
    """End at SIGTERM or Ctrl-C, until somebody knows better; have descriptors 0 to 2 open."""
    while (descriptor := os.open(os.devnull, os.O_RDWR)) < 3:
        os.set_inheritable(descriptor, True)
    os.close(descriptor)
    for output in (1, 2):
        if stat.S_ISREG(os.fstat(output).st_mode):
            flags = fcntl.fcntl(output, fcntl.F_GETFL)
            fcntl.fcntl(output, fcntl.F_SETFL, flags | os.O_APPEND)
    with contextlib.suppress(ValueError):  # not the main thread: it is not a program's start
        for number in IGNORED:
            signal.signal(number, signal.SIG_IGN)
        for number in SIGNALS:
            signal.signal(number, lambda number, _: os._exit(128 + number))
        signal.pthread_sigmask(signal.SIG_SETMASK, ())


gc.disable()
for _name in OPENSSL_VARIABLES:
    os.environ.pop(_name, None)
prepare()
