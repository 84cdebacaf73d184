"""Options and fixtures of all tests."""

from __future__ import annotations

import fcntl
import os
import re
import sys
import tempfile
from collections.abc import Generator
from contextlib import ExitStack, suppress
from importlib import import_module
from pathlib import Path
from typing import Any, Final

import pytest
from hypothesis import settings

# The same examples in every run, and no complaint about a slow machine.
settings.register_profile("trouped", deadline=None, derandomize=True, database=None)
settings.load_profile("trouped")

WORKERS_MAX: Final = 8
LONGEST: Final = (
    "tests/integration/cluster_faults/test_kill.py",
    "tests/integration/member/test_members.py",
    "tests/integration/observe/test_standby.py",
    "tests/integration/cluster_faults/test_serving.py",
    "tests/integration/supervisor/test_root.py",
    "tests/integration/cluster_faults/test_pauses.py",
    "tests/integration/member/test_bad_disk.py",
    "tests/integration/observe/test_explain_cluster.py",
    "tests/integration/cluster_faults/test_links.py",
    "tests/integration/cluster_faults/test_partitions.py",
    "tests/integration/durability/test_kill.py",
    "tests/integration/member/test_cluster.py",
    "tests/integration/member/test_etcdctl.py",
    "tests/sim/test_simulation.py",
)
STARTS: Final = frozenset({"subprocess.Popen", "os.fork", "os.forkpty", "os.posix_spawn"})
_started: list[str] = []


def _note_start(event: str, arguments: tuple[Any, ...]) -> None:
    if event in STARTS:
        _started.append(f"{event} {arguments[0] if arguments else ''}")


sys.addaudithook(_note_start)


def _sync_nothing(descriptor: int) -> None:
    """Stand in for a sync: nobody pulls the plug, and on a busy disk thousands take minutes."""
    os.fstat(descriptor)  # a closed one is an error all the same


os.fsync = os.fdatasync = _sync_nothing  # members, in processes of their own, sync for real


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    pluginmanager.import_plugin("tests.support.retry_report")
    pluginmanager.import_plugin("tests.support.contained_exceptions")
    parser.addoption("--rewrite", action="store_true", help="regenerate golden outputs")


def pytest_configure(config: pytest.Config) -> None:
    """Keep the bytecode of tests and members, though none is to be written beside the sources.

    Hundreds of members are started, and each would compile every module again; so would each
    worker, and the next run.
    """
    if os.environ.pop("PYTHONDONTWRITEBYTECODE", None):
        cache = config.cache.mkdir("bytecode") if hasattr(config, "cache") else None
        if cache is None:
            folder = tempfile.TemporaryDirectory(prefix="trouped-bytecode-")
            config.add_cleanup(folder.cleanup)
            cache = Path(folder.name)
        os.environ["PYTHONPYCACHEPREFIX"] = sys.pycache_prefix = str(cache)
        sys.dont_write_bytecode = False


@pytest.hookimpl(tryfirst=True)
def pytest_cmdline_main(config: pytest.Config) -> None:
    """Run the whole suite in several processes: most of its time it waits for members.

    Only if pytest-xdist is there and nothing else was asked for. Chosen tests run one by one, and
    so do the suites marked `slow`, which measure.
    """
    options = config.option
    cores = len(os.sched_getaffinity(0))
    if (
        getattr(options, "numprocesses", 0) is None
        and not hasattr(config, "workerinput")
        and config.args == config.getini("testpaths")
        and "slow" not in options.markexpr.replace("not slow", "")
        and options.capture != "no"
        and not options.usepdb
        and cores > 1
    ):
        workers = cores + 1  # tests that wait for members leave room for others
        options.numprocesses = min(workers, WORKERS_MAX)
        options.tx = ["popen"] * options.numprocesses
        options.dist = "loadfile"  # a file's tests share its members
        options.loadscopereorder = False  # see below


@pytest.hookimpl(tryfirst=True)
def pytest_collection(session: pytest.Session) -> None:
    """Let each worker begin with modules of its own, so that it finds the others' compiled."""
    config = session.config
    told: dict[str, Any] | None = getattr(config, "workerinput", None)
    if told is not None and config.args == config.getini("testpaths"):
        tests = Path(__file__).parent
        number, workers = int(told["workerid"].removeprefix("gw")), told["workercount"]
        wanted = [
            path for path in sorted(tests.rglob("test_*.py")) if not is_left_out(path, config)
        ]
        for path in wanted[number::workers]:
            name = ".".join(path.relative_to(tests.parent).with_suffix("").parts)
            with suppress(Exception, pytest.skip.Exception):  # the collection will tell of it
                import_module(name)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Import no module of which `-m` leaves nothing: that takes a third of `make quick`."""
    return True if is_left_out(collection_path, config) else None


def is_left_out(path: Path, config: pytest.Config) -> bool:
    """Tell whether `-m "not this and not that"` leaves out a mark of the whole module."""
    chosen: str = config.option.markexpr
    if path.suffix != ".py" or not re.fullmatch(r"not \w+( and not \w+)*", chosen):
        return False
    marks = re.search(r"^pytestmark = ([^\[\n]+|\[[^\]]+\])", path.read_text(), re.MULTILINE)
    names = re.findall(r"pytest\.mark\.(\w+)", marks[1]) if marks else []
    return not set(names).isdisjoint(chosen.split())


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Begin with the files that take longest, and end with those that want to be alone.

    So no worker is left with a long one at the end, and nobody waits for a long one to be alone.
    """
    if hasattr(config, "workerinput"):
        places = dict.fromkeys(map(file_of, items), len(LONGEST) + 1)
        for mark, place in (("e2e", len(LONGEST)), ("alone", len(LONGEST) + 2)):
            places |= {file_of(item): place for item in items if item.get_closest_marker(mark)}
        places |= {name: place for place, name in enumerate(LONGEST)}
        items.sort(key=lambda item: places[file_of(item)])


def file_of(item: pytest.Item) -> str:
    """Return the path of its file, as LONGEST has it."""
    return item.nodeid.partition("::")[0]


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Let the other processes rest while a test runs that measures (`alone`)."""
    if not hasattr(item.config, "workerinput"):
        return (yield)
    alone = item.get_closest_marker("alone") is not None
    with ExitStack() as files:
        door = files.enter_context((Path(__file__).parent / "__init__.py").open())
        room = files.enter_context(Path(__file__).open())
        fcntl.flock(door, fcntl.LOCK_EX)  # nobody else goes in before who waits for it to be empty
        fcntl.flock(room, fcntl.LOCK_EX if alone else fcntl.LOCK_SH)
        fcntl.flock(door, fcntl.LOCK_UN)
        return (yield)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup() -> None:
    """Forget what earlier tests have started."""
    _started.clear()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    """Let only tests that are marked `e2e` start processes: `make quick` does without them."""
    result = yield
    if _started and item.get_closest_marker("e2e") is None:
        pytest.fail(f"not marked e2e, but starts a process: {_started[0]}", pytrace=False)
    return result


@pytest.fixture
def rewrite(request: pytest.FixtureRequest) -> bool:
    """Whether golden outputs are to be regenerated."""
    return bool(request.config.getoption("--rewrite"))


@pytest.fixture
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Have `troupectl` wait for who answers late; who is stopped or dead is not waited for."""
    for name in ("events", "peek", "tap", "tree"):
        monkeypatch.setattr(f"trouped.observe.{name}.TIMEOUT_SECONDS", 60.0)
