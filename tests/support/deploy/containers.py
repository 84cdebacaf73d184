"""Containers without an engine: processes with an address, names of others and folders.

What a manifest says of command, environment and volumes is taken as it is, but for the paths of
volumes, which are replaced by folders of the test. Users, limits and the image itself are for
tests/integration/image.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import Final, Self

from tests.support.netns import Network

STOP_SECONDS: Final = 10.0
_WITH_NAMES: Final = 'mount --bind "$0" /etc/hosts && exec "$@"'
"""For `ip netns exec`, which gives a command mounts of its own."""


class Containers:
    """Processes on a network, each at its number there. A context manager.

    `names` are those of DNS: what they stand for is a number.
    """

    def __init__(self, network: Network, folder: Path, names: Mapping[str, int]) -> None:
        self._network = network
        self._folder = folder
        self._hosts = folder / "hosts"
        lines = [f"{network.address(number)} {name}\n" for name, number in names.items()]
        self._hosts.write_text("127.0.0.1 localhost\n" + "".join(lines))
        self._running: dict[int, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        for number, process in self._running.items():
            if error is not None:
                sys.stderr.write(f"--- {number}\n{self.log(number)[-3000:]}\n")
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()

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
        """Run a command at a number; `volumes` are folders by the path they are mounted at."""
        for folder in (volumes or {}).values():
            folder.mkdir(parents=True, exist_ok=True)
        with (self._folder / f"{number}.log").open("ab") as log:
            self._running[number] = subprocess.Popen(
                self._placed(number, command, volumes or {}),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self._folder,
                env=_environ() | dict(environ or {}),
                start_new_session=True,
            )

    def run(
        self, number: int, command: Sequence[str], volumes: Mapping[str, Path] | None = None
    ) -> str:
        """Run another command at a number, to its end; return what it printed."""
        ended = subprocess.run(
            self._placed(number, command, volumes or {}),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            cwd=self._folder,
            env=_environ(),
            check=False,
        )
        assert ended.returncode == 0, f"{command}: {ended.stdout}"
        return ended.stdout

    def _placed(
        self, number: int, command: Sequence[str], volumes: Mapping[str, Path]
    ) -> list[str]:
        """Return the command line that runs a command at a number."""
        placed = [*self._network.inside(number), "sh", "-c", _WITH_NAMES, str(self._hosts)]
        for word in command:
            for path, folder in volumes.items():
                word = word.replace(path, str(folder))
            placed.append(word)
        return placed

    def stop(self, number: int, grace: float = STOP_SECONDS) -> int:
        """SIGTERM, as engines do; return the exit code. It must end within `grace` seconds."""
        self._running[number].terminate()
        return self._running[number].wait(grace)


def _environ() -> dict[str, str]:
    own = {name: os.environ[name] for name in ("HOME", "TMPDIR") if name in os.environ}
    return own | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
