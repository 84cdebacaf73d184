"""Options and fixtures of all tests."""

import gc
import os
import shutil
import sys
import tempfile
from collections.abc import Generator
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import Any, Final

import pytest
from hypothesis import settings

from tests.support import selection

# Use the same examples in every run, and no deadline, since the machine may be slow.
settings.register_profile("trouped", deadline=None, derandomize=True, database=None)
settings.load_profile("trouped")

WORKERS_MAX: Final = 8
STARTS: Final = frozenset({"subprocess.Popen", "os.fork", "os.forkpty", "os.posix_spawn"})
_started: list[str] = []


def _note_start(event: str, arguments: tuple[Any, ...]) -> None:
    if event in STARTS:
        _started.append(f"{event} {arguments[0] if arguments else ''}")


sys.addaudithook(_note_start)


def _sync_nothing(descriptor: int) -> None:
    """Replace fsync: no test cuts the power, and thousands of syncs take minutes on a busy disk."""
    os.fstat(descriptor)  # a closed descriptor is still an error


os.fsync = os.fdatasync = _sync_nothing  # members run in their own processes, and do sync


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    pluginmanager.import_plugin("tests.support.admission")
    pluginmanager.import_plugin("tests.support.figures")
    pluginmanager.import_plugin("tests.support.forbidden_log_lines")
    pluginmanager.import_plugin("tests.support.process_warnings")
    pluginmanager.import_plugin("tests.support.repeating")
    pluginmanager.register(selection)
    parser.addoption("--rewrite", action="store_true", help="regenerate golden outputs")


def pytest_configure(config: pytest.Config) -> None:
    """Cache bytecode outside the source tree when PYTHONDONTWRITEBYTECODE is set.

    Otherwise every worker, and each of hundreds of members, would compile all modules again.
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
    """Run the whole suite in several processes.

    This applies only if pytest-xdist is installed and no options say otherwise. Selected tests run
    serially, and so do the suites marked `slow`, because they need a quiet machine.
    """
    options = config.option
    cores = len(os.sched_getaffinity(0))
    if (
        getattr(options, "numprocesses", 0) is None
        and not hasattr(config, "workerinput")
        and selection.is_whole_suite(config)
        and "slow" not in options.markexpr.replace("not slow", "")
        and options.capture != "no"
        and not options.usepdb
        and cores > 1
    ):
        workers = cores + 2  # two more for the CPU time that waiting tests leave (admission.py)
        options.numprocesses = min(workers, WORKERS_MAX)
        options.tx = ["popen"] * options.numprocesses
        options.dist = "loadfile"  # a file's tests share its members
        options.loadscopereorder = False  # selection.py orders the files


@pytest.hookimpl(tryfirst=True)
def pytest_collection(session: pytest.Session) -> None:
    """Make each worker compile a different share of the test modules first, for all to reuse."""
    config = session.config
    told: dict[str, Any] | None = getattr(config, "workerinput", None)
    if told is not None and selection.is_whole_suite(config):
        tests = Path(__file__).parent
        number, workers = int(told["workerid"].removeprefix("gw")), told["workercount"]
        wanted = [
            path
            for path in sorted(tests.rglob("test_*.py"))
            if not selection.is_left_out(path, config)
        ]
        for path in wanted[number::workers]:
            name = ".".join(path.relative_to(tests.parent).with_suffix("").parts)
            with suppress(Exception, pytest.skip.Exception):  # collection reports it
                import_module(name)


def pytest_collection_finish() -> None:
    """Spare the garbage collector the modules and thousands of test items, which all stay alive."""
    gc.freeze()


@pytest.fixture(scope="session", autouse=True)
def _load_generator(request: pytest.FixtureRequest) -> None:
    """Build the load generator before slow tests. Its first build can outlast their timeouts."""
    go_load = sys.modules.get("benchmarks.load.go_load")
    has_slow = any(item.get_closest_marker("slow") for item in request.session.items)
    if go_load and has_slow and shutil.which("go"):
        go_load.program()
        _started.clear()  # the first test has not started this process


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup() -> None:
    """Forget what earlier tests have started."""
    _started.clear()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    """Fail a test that starts a process without the mark `e2e`, which `make quick` excludes."""
    result = yield
    if _started and item.get_closest_marker("e2e") is None:
        pytest.fail(f"not marked e2e, but starts a process: {_started[0]}", pytrace=False)
    return result


@pytest.hookimpl(trylast=True, specname="pytest_runtest_call")
def pytest_excuse_faults_in_members() -> None:
    """Let a fault in a real member miss or run out, because elapsed time decides no test."""
    if module := sys.modules.get("trouped.pytest_trouped.fault_check"):
        module.CHECK.take()


@pytest.fixture
def rewrite(request: pytest.FixtureRequest) -> bool:
    """Whether golden outputs are to be regenerated."""
    return bool(request.config.getoption("--rewrite"))


@pytest.fixture
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lengthen troupectl's timeouts for slow actors. Stopped or dead ones are still not awaited."""
    for name in ("events", "peek", "tap", "tree"):
        monkeypatch.setattr(f"trouped.observe.{name}.TIMEOUT_SECONDS", 60.0)
