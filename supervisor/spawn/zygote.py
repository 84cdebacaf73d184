"""The preloaded process that forks every child, twice, so that root becomes the parent.

Root sends orders as JSON over a SEQPACKET socket; the process between the two forks answers with
the child's pid and ends. The zygote holds no state: root starts a new one when it dies, and no
child notices. Single-threaded, garbage frozen: what it has loaded is shared by all children.
"""

from __future__ import annotations

import gc
import importlib
import json
import os
import signal
import socket
import sys
import traceback
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, Final, NoReturn

import setproctitle

from trouped.supervisor.spawn import quick_imports
from trouped.supervisor.spawn.child import die_with, run_child

ORDER_BYTES_MAX: Final = 1 << 20
NO_FORK_EXIT_CODE: Final = 73


def main() -> None:
    """Serve root: arguments are the socket's descriptor, root's pid and the member's name."""
    descriptor, root_pid, member_name, *modules = sys.argv[1:]
    serve(socket.socket(fileno=int(descriptor)), int(root_pid), member_name, modules)


def be_fork(
    channel: socket.socket,
    root_pid: int,
    member_name: str,
    modules: Sequence[str],
    *,
    kept: Iterable[int],
    output: int | None,
) -> NoReturn:
    """Serve root as a fork of it, with the descriptors `kept` and no others."""
    try:
        discard = os.open(os.devnull, os.O_RDWR)
        for descriptor, source in ((0, discard), (1, output), (2, output)):
            os.dup2(discard if source is None else source, descriptor)
        kept = {0, 1, 2, channel.fileno(), *kept}
        for descriptor in map(int, os.listdir("/proc/self/fd")):
            if descriptor not in kept:
                with suppress(OSError):  # the one of the listing
                    os.close(descriptor)
        serve(channel, root_pid, member_name, modules)
    except SystemExit as leaving:
        os.write(2, f"{leaving}\n".encode())
    except BaseException:  # noqa: BLE001 - the last frame: below it is root's own
        traceback.print_exc()
    os._exit(1)


def serve(
    channel: socket.socket, root_pid: int, member_name: str, modules: Sequence[str]
) -> NoReturn:
    """Load the modules, then make a child for every order, until root has gone."""
    die_with(root_pid)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    setproctitle.setproctitle(f"trouped: zygote ({member_name})")
    for module in modules:
        importlib.import_module(module)
    quick_imports.end()
    gc.freeze()
    while True:
        orders = [channel.recv(ORDER_BYTES_MAX)]
        with suppress(BlockingIOError):
            while orders[-1]:
                orders.append(channel.recv(ORDER_BYTES_MAX, socket.MSG_DONTWAIT))
        if not orders[0]:
            os._exit(0)
        fork_twice(channel, [json.loads(order) for order in orders if order])


def fork_twice(channel: socket.socket, orders: Sequence[dict[str, Any]]) -> None:
    """Make children whose parent is root, and tell root their pids.

    If that can't be done the zygote ends: root gives the orders that are left to the next one.
    """
    between = os.fork()
    if between:
        _, status = os.waitpid(between, 0)
        if status:
            sys.exit(f"no process for {' or '.join(order['name'] for order in orders)}")
        return
    _fork_all(channel, orders, os.getpid())
    os._exit(0)


def _fork_all(channel: socket.socket, orders: Sequence[dict[str, Any]], between: int) -> None:
    """Make the children. Each begins when root has been told of it, or else there could be two.

    And when this process has ended, for then root is its parent: they see that by the ends of
    pipes. Between two forks as little as possible is done, for what is written to then is copied.
    """
    pipes = [os.pipe() for _ in orders]
    pids = []
    for number in range(len(pipes)):
        try:
            child = os.fork()
        except OSError:
            break
        if not child:
            _begin(channel, orders[number], between, pipes, number)
        pids.append(child)
    for order, (_, tell), pid in zip(orders, pipes, pids, strict=False):
        answer = {"name": order["name"], "incarnation": order["incarnation"], "pid": pid}
        channel.send(json.dumps(answer).encode())
        os.write(tell, b"1")
    if len(pids) < len(orders):
        os._exit(NO_FORK_EXIT_CODE)


def _begin(
    channel: socket.socket,
    order: dict[str, Any],
    between: int,
    pipes: Sequence[tuple[int, int]],
    number: int,
) -> NoReturn:
    channel.close()
    own = pipes[number][0]
    for listen, tell in pipes:
        os.close(tell)
        if listen != own:
            os.close(listen)
    if not os.read(own, 1):
        os._exit(0)
    os.read(own, 1)
    os.close(own)
    run_child(order, between)
    os._exit(0)


if __name__ == "__main__":
    main()
