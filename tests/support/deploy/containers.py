"""Simulates containers without an engine: processes with their own address, hosts and volumes.

A manifest's command and environment are used as they are, except that volume paths are replaced by
test directories. Users, resource limits and the image itself are tested in tests/integration/image.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import Final, Self

from tests.support.netns import Network

STOP_SECONDS: Final = 10.0
RUN_SECONDS: Final = 300.0
_WITH_NAMES: Final = 'mount --bind "$0" /etc/hosts && exec "$@"'
"""Bind-mounts our hosts file; `ip netns exec` gives the command its own mount namespace."""


class Containers:
    """Runs processes in the numbered namespaces of a Network. A context manager.

    `names` maps DNS names to namespace numbers.
    """

    def __init__(self, network: Network, folder: Path, names: Mapping[str, int]) -> None:
        self._network = network
        self._folder = folder
        self._hosts = folder / "hosts"
        self._hosts.touch()
        self._names = names
        self._resolved = {number: network.address(number) for number in names.values()}
        self._expiries: list[threading.Timer] = []
        self._lock = threading.Lock()
        self._publish({})
        self._running: dict[int, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        for timer in self._expiries:
            timer.cancel()
        for number, process in self._running.items():
            if error is not None:
                sys.stderr.write(f"--- {number}\n{self.log(number)[-3000:]}\n")
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()

    def move(self, number: int, cache_seconds: float) -> None:
        """Give a container a new address, while its names give the old one for some time."""
        self._network.move(number)
        change = {number: self._network.address(number)}
        self._expiries.append(threading.Timer(cache_seconds, self._publish, [change]))
        self._expiries[-1].start()

    def await_names(self) -> None:
        """Wait until all names give the current addresses."""
        for timer in self._expiries:
            timer.join()

    def _publish(self, addresses: Mapping[int, str]) -> None:
        """Overwrite the hosts file in place, because running containers have mounted it."""
        with self._lock, self._hosts.open("r+") as file:
            self._resolved.update(addresses)
            lines = [
                f"{self._resolved[number]:15} {name}\n" for name, number in self._names.items()
            ]
            file.write("127.0.0.1 localhost\n" + "".join(lines))

    def log(self, number: int) -> str:
        """Return what a container has printed."""
        return (self._folder / f"{number}.log").read_text()

    def start(
        self,
        number: int,
        command: Sequence[str],
        environ: Mapping[str, str] | None = None,
        volumes: Mapping[str, Path] | None = None,
    ) -> None:
        """Start a command in namespace `number`. `volumes` maps mount paths to directories."""
        for folder in (volumes or {}).values():
            folder.mkdir(parents=True, exist_ok=True)
        with (self._folder / f"{number}.log").open("ab") as log:
            self._running[number] = subprocess.Popen(
                self._placed(number, command, volumes or {}),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self._folder,
                env=_environ(environ or {}, volumes or {}),
                start_new_session=True,
            )

    def run(
        self,
        number: int,
        command: Sequence[str],
        volumes: Mapping[str, Path] | None = None,
        environ: Mapping[str, str] | None = None,
    ) -> str:
        """Run a command in namespace `number` until it exits, and return its output."""
        ended = subprocess.run(
            self._placed(number, command, volumes or {}),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            cwd=self._folder,
            env=_environ(environ or {}, volumes or {}),
            timeout=RUN_SECONDS,
            check=False,
        )
        assert ended.returncode == 0, f"{command}: {ended.stdout}"
        return ended.stdout

    def _placed(
        self, number: int, command: Sequence[str], volumes: Mapping[str, Path]
    ) -> list[str]:
        """Return the command line that runs `command` in namespace `number`."""
        placed = [*self._network.inside(number), "sh", "-c", _WITH_NAMES, str(self._hosts)]
        return placed + [_mounted(word, volumes) for word in command]

    def stop(self, number: int, grace: float = STOP_SECONDS) -> int:
        """Send SIGTERM, as engines do, and return the exit code. Waits at most `grace` seconds."""
        self._running[number].terminate()
        return self._running[number].wait(grace)


def _mounted(text: str, volumes: Mapping[str, Path]) -> str:
    """Replace each mount path by its directory."""
    paths = "|".join(map(re.escape, volumes))
    return re.sub(paths, lambda match: str(volumes[match[0]]), text) if volumes else text


def _environ(given: Mapping[str, str], volumes: Mapping[str, Path]) -> dict[str, str]:
    own = {name: os.environ[name] for name in ("HOME", "TMPDIR") if name in os.environ}
    own["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    return own | {name: _mounted(text, volumes) for name, text in given.items()}
