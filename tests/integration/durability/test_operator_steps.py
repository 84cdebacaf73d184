"""Random sequences of an operator's ordinary steps, on a stopped or running member.

Afterwards the member serves exactly one history that the operator has put in place, or refuses and
names the cause. It must serve intact directories that it owns, and never calls them damaged. It
writes only to the directories that it started on. TROUPED_TEST_BINARY selects another program.
"""

import os
import random
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import pytest

from tests.compat.upgrade.releases import LATEST, has_commit, install_once
from tests.support import effort, seeds
from tests.support.durability.histories import Directory, History, is_intact, listing, may_serve
from tests.support.supervisor.toys import eventually
from trouped.etcdpb import rpc_pb2 as pb
from trouped.pytest_trouped.client import Client
from trouped.pytest_trouped.member import alive, trouped_binary
from trouped.supervisor.local.member import LocalMember

pytestmark = pytest.mark.e2e

CI_SEEDS: Final = (0, 1, 2, 3)
ROUNDS: Final = 3
LIVE: Final = "live"
PLACES: Final = (LIVE, "spare-1", "spare-2")
"""Folders with the same layout. The member's flags name the first."""
LAYOUTS: Final = (("data",), ("data/member",), ("data", "wal"))
"""What the operator handles: the data directory, the content of a volume, or also a --wal-dir."""
PAUSES_SECONDS: Final = (0.02, 0.3, 1.5)
NOBODY: Final = 65534
CAN_CHOWN: Final = os.geteuid() == 0 and bool(shutil.which("setpriv"))
READS_ALL: Final = ("--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search")
DAMAGED: Final = r"(?<!/)damaged"  # not as part of a path
LOST: Final = "deleted|moved|replaced|Permission denied"


@cache
def unprivileged(program: str) -> list[str]:
    """Return a command prefix. It allows reading all files only if the program is out of reach."""
    user = ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]
    probe = subprocess.run([*user, program, "--version"], capture_output=True, check=False)
    return [*user, *READS_ALL] if probe.returncode else user


class Member(LocalMember):
    def command(self) -> list[str]:
        return [*(unprivileged(self.binary) if CAN_CHOWN else ()), *super().command()]

    @property
    def is_up(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def has_halted(self) -> bool:
        return bool(self.errors()) and {"applier", "snapshotter"}.isdisjoint(self.actors())

    def errors(self) -> str:
        return "\n".join(re.findall(r'.*"level":"(?:error|fatal)".*', self.log))

    def keys(self) -> tuple[str, ...] | None:
        """Return the keys in the order of their writes, or None if the member does not answer."""
        with Client(self.endpoint) as client:
            answer = client.answer(pb.RangeRequest(key=b"\0", range_end=b"\0", keys_only=True), 1)
        if not answer:
            return None
        rows = sorted(answer.message.kvs, key=lambda row: row.mod_revision)
        return tuple(row.key.decode() for row in rows)


class Operator:
    """Takes each step on the real files and in the model, and compares the two."""

    def __init__(self, folder: Path, seed: int) -> None:
        self.folder, self.random = folder, random.Random(seed)
        self.layout = self.random.choice(LAYOUTS)
        self.member = Member(folder, trouped_binary(), [f"--run-dir={folder / 'run'}"])
        self.member.data_dir = folder / LIVE / "data"
        self.member.flags += self.wal_flag(LIVE)
        self.directories: dict[Path, Directory] = {}
        self.backups: list[tuple[Path, History]] = []
        self.steps: list[str] = []
        self.writes = 0
        # These describe the member's current run.
        self.opened: list[Directory] = []
        self.pids: list[int] = []
        self.signal: signal.Signals | None = None
        self.began_intact = self.is_disturbed = self.has_refused_write = False
        for place in PLACES:
            for parent in {folder, folder / place, *(path.parent for path in self.paths(place))}:
                parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.chown(NOBODY, folder)

    def paths(self, place: str) -> list[Path]:
        return [self.folder / place / part for part in self.layout]

    def wal_flag(self, place: str) -> list[str]:
        return [f"--wal-dir={self.folder / place / 'wal'}"] if "wal" in self.layout else []

    def live(self) -> list[Directory | None]:
        return [self.directories.get(path) for path in self.paths(LIVE)]

    def run(self, *command: object, may_race: bool = False) -> bool:
        """Run a command. With `may_race`, it may fail because the member's files come and go."""
        words = [str(word) for word in command]
        self.steps.append(" ".join(words).replace(f"{self.folder}/", ""))
        ended = subprocess.run(words, capture_output=True, text=True, timeout=120, check=False)
        assert may_race or ended.returncode == 0, ended.stderr
        return ended.returncode == 0

    def troupectl(self, *arguments: object, prefix: Sequence[str] = ()) -> None:
        self.run(*prefix, Path(trouped_binary()).with_name("troupectl"), *arguments)

    def chown(self, user: int, *paths: Path) -> None:
        if CAN_CHOWN and paths:
            self.run("chown", "-R", f"{user}:{user}", *paths, may_race=bool(self.opened))

    def is_open(self, path: Path) -> bool:
        return self.directories.get(path) in self.opened

    def disturb(self, *paths: Path) -> None:
        if any(map(self.is_open, paths)):
            if self.member.binary != trouped_binary():  # the last release's faults are known
                self.stop()
            self.is_disturbed = True

    # --- the member -------------------------------------------------------------------------------

    def start(self, program: str) -> None:
        member, found = self.member, self.live()
        self.steps.append(f"start {program} on {found}")
        files = [each for path in self.paths(LIVE) for each in path.rglob("*")]
        is_foreign = CAN_CHOWN and any(each.stat().st_uid != NOBODY for each in files)
        self.began_intact, self.signal = is_intact(found), None
        self.is_disturbed, self.has_refused_write = is_foreign, False
        member.binary = program
        member.log_path = self.folder / f"{len(list(self.folder.glob('*.log')))}.log"
        member.spawn()
        eventually(lambda: not member.is_up or member.serves(), "the start", 180)
        if (served := member.keys()) is not None:
            assert may_serve(found, served), f"serves another history: {served}"
            history, author = History(served, len(served)), object()
            self.opened = [Directory(history, author) for _ in self.layout]
            self.directories.update(zip(self.paths(LIVE), self.opened, strict=True))
            return
        assert self.wait_for_exit(), "refuses with exit code 0"
        causes = ["permission denied"] if is_foreign else []
        causes += [] if self.began_intact else [DAMAGED, r"\b(log|database)\b"]
        assert causes, "refuses intact directories"
        assert re.search("|".join(causes), member.errors(), re.IGNORECASE), "names no cause"
        for path in filter(Path.exists, self.paths(LIVE)):  # a refusal must not lose a history
            self.directories.setdefault(path, Directory(History(), None)).files = listing(path)

    def send(self, number: signal.Signals) -> None:
        """Signal the main process, and go on at once, as `kill` does."""
        if self.member.is_up and not self.signal:
            self.steps.append(f"kill -{number.name}")
            self.signal, self.pids = number, self.member.pids()
            os.kill(self.member.pid, number)

    def stop(self) -> None:
        self.send(self.random.choice([signal.SIGTERM, signal.SIGKILL]))
        if self.member.process:
            code = self.wait_for_exit()
            assert self.is_disturbed or self.signal == signal.SIGKILL or code == 0

    def wait_for_exit(self) -> int:
        member = self.member
        code = member.process.wait(60)
        self.steps.append(f"the member has exited with {code}")
        eventually(lambda: not any(map(alive, self.pids)), "the actors' exit")
        for path in filter(self.is_open, self.directories):
            self.directories[path].files = listing(path)
        member.process, self.opened, self.pids = None, [], []
        # An actor whose files vanish may crash. Its stack is then a field of a log line.
        assert ("\nTraceback" if self.is_disturbed else "Traceback") not in member.log
        logged = re.findall(r'"exit_code":(\d+)', member.log.rpartition("starting again")[2])
        if logged and self.signal != signal.SIGKILL:
            assert code == int(logged[-1]), "logs another exit code"
        if self.began_intact:
            assert not re.search(DAMAGED, member.errors()), "calls intact directories damaged"
        return code

    def put(self) -> None:
        may_fail = self.is_disturbed or self.signal
        self.writes += 1
        key, value = f"key-{self.writes}", bytes(self.writes * 997 % 9000)
        with Client(self.member.endpoint) as client:
            answer = client.answer(
                pb.PutRequest(key=key.encode(), value=value), 1 if may_fail else 60
            )
        self.steps.append(f"put {key}: {answer.code} {answer.text}")
        assert answer or may_fail, "refuses a write"
        self.has_refused_write = not answer
        for directory in self.opened:
            keys = (*directory.history.keys, key)
            directory.history = History(keys, len(keys) if answer else directory.history.kept)

    # --- the steps --------------------------------------------------------------------------------

    def write(self) -> None:
        """Write a key. A member that has lost a directory must soon refuse, and log why."""
        if not self.opened or self.has_refused_write:  # only a history's last key may be missing
            return
        self.put()
        if self.live() != self.opened and not self.signal:
            deadline = time.monotonic() + 60
            while not self.has_refused_write:
                assert time.monotonic() < deadline, "acknowledges writes without its directory"
                time.sleep(0.1)
                self.put()
            eventually(self.member.has_halted, "the member's halt")
            assert re.search(LOST, self.member.errors()), "does not say what has happened"

    def save(self) -> None:
        """Save a backup, or rescue the data if the member's log advises that."""
        if not self.opened or self.signal:
            return
        path = self.folder / f"backup-{len(self.backups)}.db"
        self.write()
        if not self.is_disturbed:
            self.troupectl("snapshot", "save", path, f"--endpoints={self.member.url}")
        elif "snapshot rescue" in self.member.errors():
            eventually(self.member.has_halted, "the member's halt")
            # Linux hides a process's open files from those that lack one of its capabilities.
            user = unprivileged(self.member.binary) if CAN_CHOWN else []
            prefix = user if READS_ALL[0] in user else []
            run_dir = f"--run-dir={self.folder / 'run'}"
            self.troupectl("snapshot", "rescue", path, run_dir, prefix=prefix)
        else:
            return
        self.backups.append((path, self.opened[0].history))

    def pause(self) -> None:
        seconds = self.random.choice(PAUSES_SECONDS)
        self.steps.append(f"sleep {seconds}")
        time.sleep(seconds)

    def delete(self, paths: list[Path]) -> None:
        if paths := [path for path in paths if path in self.directories]:
            self.disturb(*paths)
            if not self.run("rm", "-rf", *paths, may_race=any(map(self.is_open, paths))):
                self.run("rm", "-rf", *paths)
            for path in paths:
                del self.directories[path]
            if self.random.random() < 0.3:
                self.pause()
            self.check_files()

    def some_paths(self, *places: str) -> list[list[Path]]:
        """Return each place's directories. Sometimes the operator forgets one of the two."""
        forgotten = self.random.randrange(2) if self.random.random() < 0.3 else None
        parts = [n for n in range(len(self.layout)) if n != forgotten] or [0]
        return [[self.paths(place)[n] for n in parts] for place in places]

    def remove(self) -> None:
        self.delete(*self.some_paths(LIVE))

    def transfer(self, *command: str) -> None:
        """Move or copy directories out of the member's place or into it, over what is there."""
        pairs = [pair for spare in PLACES[1:] for pair in ((LIVE, spare), (spare, LIVE))]
        pairs = [pair for pair in pairs if self.directories.keys() & set(self.paths(pair[0]))]
        if not pairs:
            return
        source_place, target_place = self.random.choice(pairs)
        sources, targets = self.some_paths(source_place, target_place)
        self.delete(targets)
        for source, target in zip(sources, targets, strict=True):
            if not (directory := self.directories.get(source)):
                continue
            if command == ("mv",):
                self.disturb(source)
                self.run("mv", source, target)
                self.directories[target] = self.directories.pop(source)
            elif self.is_open(source):
                self.run(*command, source, target, may_race=True)
                history = History(directory.history.keys, kept=0)
                self.directories[target] = Directory(history, None, listing(target))
            else:
                self.run(*command, source, target)
                self.directories[target] = replace(directory)

    def restore(self) -> None:
        (backup, history), place = self.random.choice(self.backups), self.random.choice(PLACES)
        self.delete(self.paths(place))
        identity = [flag for flag in self.member.command() if re.match("--name|--initial", flag)]
        target = [f"--data-dir={self.folder / place / 'data'}", *self.wal_flag(place)]
        self.troupectl("snapshot", "restore", backup, *target, *identity)
        author = object()
        for path in self.paths(place):
            self.directories[path] = Directory(history, author, listing(path))
        if self.random.random() < 0.8:  # or else the files remain root's
            self.chown(NOBODY, self.folder / place)

    def give_away(self) -> None:
        paths = [path for path in self.paths(LIVE) if path in self.directories]
        self.disturb(*paths)
        self.chown(0, *paths)

    def check_files(self) -> None:
        for path in (path for place in PLACES for path in self.paths(place)):
            if path not in self.directories:
                assert not path.exists(), f"has created {path} again: {list(listing(path))}"
            elif not self.is_open(path):
                assert listing(path) == self.directories[path].files, f"has written to {path}"

    def work(self, last_release: Callable[[], str]) -> None:
        steps: dict[Callable[[], None], int] = {
            self.write: 3,
            self.save: 1,
            self.pause: 2,
            lambda: self.send(signal.SIGTERM): 2,
            lambda: self.send(signal.SIGKILL): 1,
            self.stop: 1,
            self.remove: 2,
            lambda: self.transfer("mv"): 4,
            lambda: self.transfer("cp", "-a"): 4,
            self.restore: 3,
            self.give_away: 1,
        }
        self.start(last_release() if self.random.random() < 0.25 else trouped_binary())
        self.save()
        for _ in range(ROUNDS):
            self.write()
            for step in self.random.choices(
                [*steps], [*steps.values()], k=self.random.randint(2, 5)
            ):
                step()
                self.check_files()
            self.stop()
            self.check_files()
            self.start(trouped_binary())
            if not self.opened:  # the usual advice; it must be enough for intact directories
                self.chown(NOBODY, self.folder / LIVE)
                self.start(trouped_binary())
        self.stop()
        self.check_files()


@pytest.fixture
def folder() -> Iterator[Path]:
    """Yield a directory outside pytest's, which other users cannot enter."""
    with TemporaryDirectory() as name:
        yield Path(name)


@pytest.mark.parametrize(
    "seed",
    [pytest.param(seed, marks=pytest.mark.long, id=f"ci-{seed}") for seed in CI_SEEDS]
    + [pytest.param(seed, marks=pytest.mark.slow) for seed in seeds.fresh(effort.scaled(400))],
)
def test_member_serves_one_history_or_names_the_cause(
    seed: int, folder: Path, tmp_path_factory: pytest.TempPathFactory, pytestconfig: pytest.Config
) -> None:
    def last_release() -> str:
        if not has_commit(LATEST):
            return trouped_binary()
        return install_once(LATEST, tmp_path_factory, pytestconfig)

    operator = Operator(folder, seed)
    try:
        operator.work(last_release)
    except Exception as error:
        error.add_note("\n".join(["The steps:", *operator.steps, "The log:", operator.member.log]))
        raise
    finally:
        operator.member.stop()


@pytest.mark.long
@pytest.mark.skipif(not CAN_CHOWN, reason="needs root and setpriv")
def test_member_that_loses_access_to_its_data_exits_with_74(folder: Path) -> None:
    if any("dac_read_search" in word for word in unprivileged(trouped_binary())):
        pytest.skip("the member may enter every directory here")
    os.chown(folder, NOBODY, NOBODY)
    with Member(folder, trouped_binary(), [f"--run-dir={folder / 'run'}"]) as member:
        os.chown(member.data_dir, 0, 0)

        assert member.process is not None
        assert member.process.wait(60) == 74
