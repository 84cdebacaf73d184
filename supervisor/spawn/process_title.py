"""Removes secrets from this process's command line, which `ps` shows to every user.

They are visible until this runs, a moment after the start. Variables and files avoid that.
"""

from __future__ import annotations

import sys

from trouped.base.redaction import redact_arguments


def hide_secret_arguments() -> None:
    """Rewrite /proc/self/cmdline if it holds a secret; `sys.argv` stays as it is."""
    shown = redact_arguments(sys.orig_argv)
    if shown == sys.orig_argv:
        return
    import setproctitle

    name = setproctitle.getthreadtitle()
    setproctitle.setproctitle(" ".join(shown).encode(errors="replace").decode())
    setproctitle.setthreadtitle(name)  # pidof and killall match this name, which was overwritten
