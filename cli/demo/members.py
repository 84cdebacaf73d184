"""Runs the demo's members as child processes, on loopback and with fault injection enabled."""

from __future__ import annotations

import asyncio
import os
import socket
import subprocess
import sys
import time
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from trouped.supervisor.spawn.child import die_with

HOST: Final = "127.0.0.1"
NAMES: Final = ("m1", "m2", "m3")
FLAGS: Final = ("--enable-faults", "--auto-compaction-retention=10m")
RESTART_SECONDS: Final = 10.0
"""How long a member that has failed stays down: long enough to see the cluster without it."""
STOP_SECONDS: Final = 10.0
POLL_SECONDS: Final = 0.2


@dataclass(slots=True)
class DemoMember:
    """One member's process. Its data directory and its log file are in `folder`."""

    name: str
    folder: Path
    client_url: str
    peer_url: str
    initial_cluster: str = ""
    process: subprocess.Popen[bytes] | None = None

    @property
    def data_dir(self) -> Path:
        """The member's data directory."""
        return self.folder / self.name

    @property
    def log_path(self) -> Path:
        """The member's log file."""
        return self.folder / f"{self.name}.log"

    @property
    def exit_code(self) -> int | None:
        """The exit code of the member's last process, or None if that process is running."""
        assert self.process is not None
        return self.process.poll()

    def start(self) -> None:
        """Start the member. The kernel kills it if the demo dies without stopping it."""
        command = [
            *(sys.executable, "-m", "trouped.cli.server"),
            f"--name={self.name}",
            f"--data-dir={self.data_dir}",
            f"--listen-client-urls={self.client_url}",
            f"--advertise-client-urls={self.client_url}",
            f"--listen-peer-urls={self.peer_url}",
            f"--initial-advertise-peer-urls={self.peer_url}",
            f"--initial-cluster={self.initial_cluster}",
            *FLAGS,
        ]
        environ = {name: text for name, text in os.environ.items() if not name.startswith("ETCD_")}
        with self.log_path.open("ab") as log:
            self.process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=environ,
                start_new_session=True,  # Ctrl-C reaches only the demo, which stops the members
                preexec_fn=partial(die_with, os.getpid()),
            )

    async def restart_after_failures(self) -> None:
        """Restart the member whenever it fails. Return if it exits with 0, as when removed."""
        while True:
            while (code := self.exit_code) is None:
                await asyncio.sleep(POLL_SECONDS)
            if code == 0:
                print(f"{self.name} has stopped.", flush=True)
                return
            print(f"{self.name} exited with {code}; restart in {RESTART_SECONDS:g} s.", flush=True)
            await asyncio.sleep(RESTART_SECONDS)
            self.start()


def is_free(port: int) -> bool:
    """Return whether a member could listen on this loopback port."""
    try:
        socket.create_server((HOST, port)).close()
    except OSError:
        return False
    return True


def plan(folder: Path, first_port: int) -> list[DemoMember]:
    """Return the members of a new cluster on free ports, without starting them.

    The first member serves clients on `first_port`, unless that is 0.
    """
    with ExitStack() as held:  # all sockets stay open until the end, so that their ports differ

        def url(port: int = 0) -> str:
            probe = held.enter_context(socket.create_server((HOST, port)))
            return f"http://{HOST}:{probe.getsockname()[1]}"

        members = [
            DemoMember(name, folder, url(first_port if name == NAMES[0] else 0), url())
            for name in NAMES
        ]
    for member in members:
        member.initial_cluster = ",".join(f"{each.name}={each.peer_url}" for each in members)
    return members


def stop(members: list[DemoMember]) -> None:
    """Stop all members at once, and kill those that take longer than STOP_SECONDS."""
    processes = [member.process for member in members if member.process is not None]
    for process in processes:
        process.terminate()
    deadline = time.monotonic() + STOP_SECONDS
    for process in processes:
        try:
            process.wait(max(deadline - time.monotonic(), 0))
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
