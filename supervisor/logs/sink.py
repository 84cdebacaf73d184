"""Root's side of the log: what children write into the pipe, and root's own lines, go out here.

Root alone writes stderr. Lines that are not JSON (an interpreter's last words) are wrapped. A
reader of stderr that does not read must not stop root: what does not fit is dropped and counted,
and the next line that gets through says how many there were. Credentials in URLs are hidden
here, for every line, and no control character is written unescaped in either format.
"""

from __future__ import annotations

import json
import os
import re
import select
import stat
import sys
import time
from collections import deque
from collections.abc import Sequence
from typing import Any, Final

from trouped.base.redaction import map_strings, printable, printable_lines, redact_urls
from trouped.supervisor.config.errors import StartError
from trouped.transport.local.log import LINE_BYTES_MAX, timestamp

LEVELS: Final = {
    "debug": 0,
    "info": 1,
    "": 1,
    "warn": 2,
    "warning": 2,
    "error": 3,
    "dpanic": 4,
    "panic": 5,
    "fatal": 6,
}
BUFFER_BYTES_MAX: Final = 1 << 20
CHUNK_BYTES: Final = 4096
"""A pipe that polls as writable takes this much (PIPE_BUF) without waiting."""

DISCARD: Final = os.devnull
"""Among the outputs it silences all others, as in etcd."""

_STDERR: Final = ("default", "stderr", "systemd/journal")


class Outlet:
    """One descriptor lines go to, with what it has not taken yet. Never waits."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._poller = select.poll()
        self._poller.register(descriptor, select.POLLOUT)
        self._waiting: deque[bytes] = deque()
        self._waiting_bytes = 0
        self.dropped = 0

    def put(self, line: bytes) -> bool:
        """Write a line, or keep it for later; False if there was no room for it."""
        if self._waiting_bytes + len(line) > BUFFER_BYTES_MAX:
            self.flush()
        if self._waiting_bytes + len(line) > BUFFER_BYTES_MAX:
            self.dropped += 1
            return False
        self._waiting.append(line)
        self._waiting_bytes += len(line)
        self.flush()
        return True

    def flush(self) -> None:
        """Write what is waiting, as far as it is taken."""
        while self._waiting:
            line = self._waiting.popleft()
            written = self._write(line[:CHUNK_BYTES])
            self._waiting_bytes -= written
            if written < len(line):
                self._waiting.appendleft(line[written:])
                if not written:
                    return

    def replace(self, descriptor: int) -> None:
        """Go on with another descriptor, and close the old one."""
        self._poller.unregister(self._descriptor)
        os.close(self._descriptor)
        self._descriptor = descriptor
        self._poller.register(descriptor, select.POLLOUT)

    def _write(self, chunk: bytes) -> int:
        if not self._poller.poll(0):
            return 0
        try:
            return os.write(self._descriptor, chunk)
        except BlockingIOError:
            return 0
        except OSError:  # nobody reads any more, or the disk is full: no reason to stop a member
            self.dropped += 1
            return len(chunk)


class LogSink:
    """Filters by level, formats, writes. `outputs` as etcd's --log-outputs.

    `rotation` is what --log-rotation-config-json says, if logs are to be rotated.
    """

    def __init__(
        self, *, level: str, log_format: str, outputs: Sequence[str], rotation: str = ""
    ) -> None:
        self._level = LEVELS[level.lower()]
        self._console = log_format == "console"
        names = dict.fromkeys("stderr" if name in _STDERR else name for name in outputs)
        if DISCARD in names:
            names = {DISCARD: None}
        self._outlets = [_outlet(name, rotation) for name in names]
        self._partial = b""
        self._told_dropped = 0

    @property
    def dropped(self) -> int:
        """Lines that some output did not get."""
        return sum(outlet.dropped for outlet in self._outlets)

    def log(self, level: str, msg: str, **fields: Any) -> None:
        """Write one line of root's own."""
        line = {"level": level, "ts": timestamp(time.time()), "caller": "root", "msg": msg}
        self._emit(line | fields)

    def feed(self, data: bytes) -> None:
        """Take bytes from the pipe of the children."""
        *lines, self._partial = (self._partial + data).split(b"\n")
        if len(self._partial) > LINE_BYTES_MAX:
            lines, self._partial = [*lines, self._partial], b""
        for text in lines:
            if text:
                self._emit(_parsed(text))

    def flush(self) -> None:
        """Try to write what did not fit before."""
        for outlet in self._outlets:
            outlet.flush()

    def _emit(self, line: dict[str, Any]) -> None:
        if LEVELS.get(str(line.get("level")), LEVELS["error"]) < self._level:
            return
        dropped = self.dropped
        if dropped > self._told_dropped:
            line = line | {"lines_not_written": dropped - self._told_dropped}
        data = self._formatted(line).encode()
        taken = [outlet.put(data) for outlet in self._outlets]
        if all(taken):
            self._told_dropped = dropped

    def _formatted(self, line: dict[str, Any]) -> str:
        text = self._encoded(line)
        if "@" in text:  # the round trip turns Url and Path objects into strings
            text = self._encoded(
                map_strings(redact_urls, json.loads(json.dumps(line, default=str)))
            )
        return text

    def _encoded(self, line: dict[str, Any]) -> str:
        if not self._console:
            return json.dumps(line, default=str, separators=(",", ":")) + "\n"
        head = [printable(str(line.get(key, ""))) for key in ("ts", "level", "caller", "msg")]
        fields = {k: v for k, v in line.items() if k not in ("level", "ts", "caller", "msg")}
        if fields:
            head.append(json.dumps(fields, default=str))
        return "\t".join(head) + "\n"


def _outlet(output: str, rotation: str) -> Outlet:
    """Open what --log-outputs names. Raises StartError."""
    if output in ("stderr", "stdout"):
        return Outlet(_reopened(2 if output == "stderr" else 1))
    scheme, colon, rest = output.partition(":")
    path = output
    if colon and re.fullmatch(r"[a-zA-Z][a-zA-Z0-9+.-]*", scheme):
        if scheme.lower() != "file":
            raise StartError(f'open sink "{output}": no sink found for scheme "{scheme.lower()}"')
        path = rest.removeprefix("//").removeprefix("localhost")
    try:
        if rotation:  # as lumberjack
            os.makedirs(os.path.dirname(path) or os.curdir, 0o755, exist_ok=True)
        descriptor = opened(path, 0o600 if rotation else 0o666)
    except OSError as error:
        reason = os.strerror(error.errno or 0).lower()
        raise StartError(f'open sink "{output}": open {path}: {reason}') from None
    if rotation and stat.S_ISREG(os.fstat(descriptor).st_mode):  # /dev/null keeps its name
        from trouped.supervisor.logs.rotation import RotatingOutlet, Rotation

        return RotatingOutlet(path, descriptor, Rotation.of(rotation))
    return Outlet(descriptor)


def opened(path: str, mode: int = 0o600) -> int:
    """Open a file to add lines to it; `mode` is a new one's, less the umask. Raises OSError."""
    return os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, mode)


def _reopened(descriptor: int) -> int:
    """Return a non-blocking descriptor of our own: the flag must not reach whoever shares ours."""
    try:
        flags = os.O_WRONLY | os.O_NONBLOCK | os.O_APPEND | os.O_CLOEXEC
        return os.open(f"/proc/self/fd/{descriptor}", flags)
    except FileNotFoundError:  # started with it closed
        return os.open(DISCARD, os.O_WRONLY | os.O_CLOEXEC)
    except OSError:  # a socket can't be opened again, somebody else's pipe neither
        return os.dup(descriptor)


def _parsed(text: bytes) -> dict[str, Any]:
    try:
        line = json.loads(text)
        if isinstance(line, dict) and "msg" in line:
            return line
    except ValueError:
        pass
    now = timestamp(time.time())
    words = text.decode("utf-8", "replace")
    return {"level": "error", "ts": now, "caller": "stderr", "msg": words}


def fatal(text: str) -> None:
    """Print a last line before there is a log."""
    print(printable_lines(text.rstrip("\n")), file=sys.stderr)  # noqa: T201 - there is no log yet
