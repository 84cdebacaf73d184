"""The pytest plugin: fixtures for tests that isolate an actor, or inject faults into members.

    isolated_actor   a function: `isolated_actor("applier", flags=[...], have={...}, source=...)`
                     starts that actor alone and returns an IsolatedActor of supervisor.isolate
    member           a running pytest_trouped.member.Member, with --enable-faults
    cluster          a running pytest_trouped.cluster.Cluster of three such members
    member_client    a client of `member` that retries nothing

`@pytest.mark.trouped(flags=["--gateways=2"], size=5)` gives members extra flags and sets the
cluster size. Everything runs on loopback, under the test's tmp_path, and is stopped after the test.
If a test fails, its report includes the last lines of the logs.

Expensive modules are imported only when a fixture is used, because every pytest run in the
environment loads this plugin.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

import pytest

from trouped.pytest_trouped import old_names

if TYPE_CHECKING:
    from trouped.pytest_trouped.client import Client
    from trouped.pytest_trouped.cluster import Cluster
    from trouped.pytest_trouped.member import Member
    from trouped.supervisor.isolate.isolated_actor import IsolatedActor

old_names.install()  # before any test module is imported

KEYWORDS = ("flags", "size")
"""The arguments of the `trouped` marker."""
Logs = list[tuple[str, Callable[[], str]]]
LOGS = pytest.StashKey[Logs]()
"""The logs to show if a test fails, each as (title, function that returns the log)."""


class IsolatedActors(Protocol):
    """The type of the `isolated_actor` fixture."""

    def __call__(
        self,
        name: str,
        *,
        source: Path | None = None,
        flags: Sequence[str] = (),
        have: Mapping[str, int] | None = None,
        info: Mapping[str, list[int]] | None = None,
    ) -> IsolatedActor:
        """Start an actor in isolation; see supervisor.isolate.isolated_actor.IsolatedActor."""


def pytest_configure(config: pytest.Config) -> None:
    """Register the `trouped` marker with pytest."""
    config.addinivalue_line(
        "markers", "trouped(flags, size): extra member flags, and the cluster size"
    )


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Fail a test whose `trouped` marker has an argument that the fixtures would ignore."""
    for mark in item.iter_markers("trouped"):
        for value in mark.args:
            meant = "size" if isinstance(value, int) else "flags"
            _refuse_marker(f"positional argument {value!r}", meant)
        for name in sorted(mark.kwargs.keys() - KEYWORDS):
            _refuse_marker(f"unknown keyword {name!r}", name.lower())


def _refuse_marker(argument: str, word: str) -> None:
    from difflib import get_close_matches

    meant = get_close_matches(word, KEYWORDS)
    hint = f"did you mean {meant[0]}=?" if meant else f"the keywords are {' and '.join(KEYWORDS)}"
    pytest.fail(f"@pytest.mark.trouped: {argument}; {hint}", pytrace=False)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the logs of a failed test's members and isolated actors to its report."""
    report = yield
    if report.failed:
        report.sections += [(title, log()) for title, log in item.stash.get(LOGS, [])]
    return report


@pytest.fixture
def isolated_actor(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[IsolatedActors]:
    """A function that starts one actor, with stubs in place of the other actors.

    Every actor that it has started is killed after the test.
    """
    from trouped.supervisor.isolate.isolated_actor import IsolatedActor

    started: list[IsolatedActor] = []

    def start(name: str, **arguments: Any) -> IsolatedActor:
        folder = tmp_path / f"{name}-{len(started) + 1}"
        actor = IsolatedActor(name, folder, **arguments)
        started.append(actor)
        _register_log(request, f"log of {folder.name}", actor.log)
        return actor.start()

    yield start
    for actor in started:
        actor.close()


@pytest.fixture
def member(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Member]:
    """A running member with fault injection enabled."""
    from trouped.pytest_trouped.member import Member

    with Member(tmp_path / "member", flags=_flags(request)) as started:
        _register_log(request, "log of the member", lambda: _end(started.log))
        yield started


@pytest.fixture
def member_client(member: Member) -> Iterator[Client]:
    """A connection to `member`."""
    from trouped.pytest_trouped.client import Client

    with Client(member.endpoint) as client:
        yield client


@pytest.fixture
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Cluster]:
    """A running cluster with fault injection enabled."""
    from trouped.pytest_trouped.cluster import Cluster

    size = int(_marked(request).get("size", 3))
    with Cluster(tmp_path / "cluster", size, flags=_flags(request)) as started:
        _register_log(request, "logs of the cluster", started.log_ends)
        yield started


def _register_log(request: pytest.FixtureRequest, title: str, log: Callable[[], str]) -> None:
    request.node.stash.setdefault(LOGS, []).append((title, log))


def _marked(request: pytest.FixtureRequest) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for mark in request.node.iter_markers("trouped"):
        found = {**mark.kwargs, **found}  # the closest marker wins
    return found


def _flags(request: pytest.FixtureRequest) -> list[str]:
    return ["--enable-faults", *_marked(request).get("flags", ())]


def _end(log: str, lines: int = 30) -> str:
    return "\n".join(log.splitlines()[-lines:])
