"""PostgreSQL under Patroni: nodes as processes on loopback, their state, and what can be done.

PostgreSQL refuses to run as root, and Patroni starts it as itself. So root's tests run Patroni as
the user `postgres`, in a folder and with a Python that this user can read.
"""

from __future__ import annotations

import json
import os
import pwd
import shutil
import signal
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

import yaml

from tests.compat.clients.sdists import UnavailableError, cache, run
from trouped.pytest_trouped.member import free_port, process_tree, signal_all

PATRONI: Final = "patroni[etcd,etcd3]==4.1.5"
DRIVER: Final = "psycopg2-binary==2.9.13"
ASK_SECONDS: Final = 5.0
# Patroni's smallest; a leader that was killed is followed by another after `ttl`.
TIMES: Final = {"ttl": 20, "loop_wait": 2, "retry_timeout": 5}
ACCESS: Final = ("local all all trust", "host all,replication all 127.0.0.1/32 trust")


def postgres_programs() -> Path | None:
    """Return the folder of the newest PostgreSQL, as Debian lays them; None without one."""
    found = sorted(Path("/usr/lib/postgresql").glob("*/bin/postgres"), key=lambda p: p.parts[-3])
    return found[-1].parent if found else None


def _user() -> str | None:
    """Return who runs Patroni, None for the one who runs the tests."""
    return "postgres" if os.geteuid() == 0 else None


def _python() -> str:
    """Return a Python that this user can run: root's own may lie in root's home."""
    return "/usr/bin/python3" if _user() else sys.executable


def install(folder: Path) -> None:
    """Put Patroni into a folder, from the cache or the index. Raises UnavailableError."""
    home = cache() / PATRONI.replace("==", "-")
    if not home.exists():
        fresh = home.with_suffix(".new")
        shutil.rmtree(fresh, ignore_errors=True)
        pip = (sys.executable, "-m", "pip", "--disable-pip-version-check", "--python", _python())
        run(*pip, "install", "--quiet", "--target", str(fresh), PATRONI, DRIVER)
        fresh.rename(home)
    shutil.copytree(home, folder)


class PatroniError(Exception):
    """Something did not come about in time; holds the ends of the nodes' logs."""


class Node:
    """One PostgreSQL with its Patroni, in a folder of its own below `root`.

    `store` is the section of the configuration that names the servers Patroni keeps its state in.
    """

    def __init__(self, root: Path, name: str, store: dict[str, Any]) -> None:
        self.name = name
        self._root, self._folder = root, root / name
        self._data = self._folder / "data"
        self._port, self._rest = free_port(), free_port()
        self._process: subprocess.Popen[bytes] | None = None
        programs = postgres_programs()
        assert programs is not None
        self._psql = programs / "psql"
        self._folder.mkdir()
        if user := _user():
            shutil.chown(self._folder, user)
        (self._folder / "patroni.yaml").write_text(
            yaml.safe_dump(self._settings(str(programs)) | store)
        )

    def _settings(self, programs: str) -> dict[str, Any]:
        rest, postgres = f"127.0.0.1:{self._rest}", f"127.0.0.1:{self._port}"
        return {
            "scope": "demo",
            "name": self.name,
            "restapi": {"listen": rest, "connect_address": rest},
            "bootstrap": {
                "dcs": TIMES | {"postgresql": {"use_pg_rewind": True}},
                "initdb": [{"encoding": "UTF8"}, {"locale": "C"}, "no-sync"],
            },
            "postgresql": {
                "listen": postgres,
                "connect_address": postgres,
                "data_dir": str(self._data),
                "bin_dir": programs,
                "pgpass": str(self._folder / "pgpass"),
                "authentication": {
                    "superuser": {"username": "postgres"},
                    "replication": {"username": "replicator"},
                },
                "parameters": {
                    "unix_socket_directories": str(self._folder),
                    "shared_buffers": "16MB",
                    "fsync": "off",
                },
                "pg_hba": list(ACCESS),
            },
        }

    @property
    def log(self) -> str:
        """What Patroni and PostgreSQL have said."""
        path = self._folder / "log"
        return path.read_text(errors="replace") if path.exists() else ""

    def start(self) -> None:
        """Start Patroni, which starts PostgreSQL; return at once."""
        with (self._folder / "log").open("ab") as log:
            self._process = subprocess.Popen(
                [_python(), "-m", "patroni", str(self._folder / "patroni.yaml")],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self._folder,
                env={"PATH": os.defpath, "PYTHONPATH": str(self._root / "patroni")},
                user=_user(),
                group=pwd.getpwnam(user).pw_gid if (user := _user()) else None,
                extra_groups=[] if _user() else None,
            )

    def kill(self) -> None:
        """SIGKILL Patroni and all of PostgreSQL."""
        pids = process_tree(self._process.pid) if self._process else []
        lock = self._data / "postmaster.pid"  # it is no child of Patroni's
        if lock.exists() and (first := lock.read_text().partition("\n")[0]).isdigit():
            pids += [pid for pid in process_tree(int(first)) if self._owns(pid)]
        signal_all(pids, signal.SIGKILL)
        if self._process:
            self._process.wait()
            self._process = None

    def _owns(self, pid: int) -> bool:
        """Whether a process is of this PostgreSQL: the file may name one that is long gone."""
        try:
            return Path(f"/proc/{pid}/cwd").resolve() == self._data
        except OSError:
            return False

    def state(self) -> dict[str, Any]:
        """Return what Patroni tells of its node; nothing if it does not answer."""
        return self._ask("/patroni") or {}

    def has_role(self, role: str) -> bool:
        """Whether PostgreSQL runs and is `primary` or `replica`."""
        state = self.state()
        return state.get("state") == "running" and state.get("role") == role

    def follows(self, leader: Node) -> bool:
        """Whether it streams from a leader."""
        sent = leader.state().get("replication", ())
        return self.has_role("replica") and any(
            (one["application_name"], one["state"]) == (self.name, "streaming") for one in sent
        )

    def switch_over(self, candidate: Node) -> str:
        """Have this leader hand over; return Patroni's word on it."""
        order = {"leader": self.name, "candidate": candidate.name}
        return str(self._ask("/switchover", json.dumps(order).encode()))

    def _ask(self, path: str, body: bytes | None = None) -> Any:
        """Return the answer of Patroni's REST API: JSON if it is any; None without one."""
        timeout = ASK_SECONDS if body is None else 60.0
        try:
            with urllib.request.urlopen(
                f"http://127.0.0.1:{self._rest}{path}", body, timeout
            ) as reply:
                text = reply.read().decode()
        except urllib.error.HTTPError as error:  # a status says what a load balancer wants to know
            text = error.read().decode()
        except OSError:
            return None
        return json.loads(text) if text.startswith("{") else text

    def sql(self, statement: str) -> str:
        """Return what PostgreSQL answers: values by `|`, rows by line. Raises PatroniError."""
        where = ("-h", str(self._folder), "-p", str(self._port), "-U", "postgres")
        done = subprocess.run(
            [str(self._psql), "-XAtq", *where, "-c", statement],
            capture_output=True,
            text=True,
            check=False,
        )
        if done.returncode:
            raise PatroniError(done.stderr)
        return done.stdout.strip()


def wait_for(condition: Callable[[], bool], what: str, nodes: Sequence[Node]) -> float:
    """Wait until it holds and return the seconds that took. Raises PatroniError."""
    begun = time.monotonic()
    while not condition():
        if time.monotonic() - begun > 180.0:
            ends = [f"--- {node.name}\n{node.log[-4000:]}" for node in nodes]
            raise PatroniError("\n".join([f"not in time: {what}", *ends]))
        time.sleep(0.1)
    return time.monotonic() - begun


__all__ = ["Node", "PatroniError", "UnavailableError", "install", "postgres_programs", "wait_for"]
