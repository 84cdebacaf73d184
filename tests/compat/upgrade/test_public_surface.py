"""What the latest release offered to scripts, monitors and tests is still there.

Each surface is taken from the release itself: from its manual, its help and its running members.
No list has to be maintained.
"""

import re
import subprocess
import time
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

from tests.compat.upgrade.releases import COMMITS, LATEST
from tests.compat.upgrade.rolling_upgrade_setup import of_release
from tests.support.packaging.environment import ROOT
from trouped.cli import shared_flags
from trouped.cli.command_line import variable
from trouped.cli.command_table import COMMANDS
from trouped.pytest_trouped.cluster import Cluster
from trouped.pytest_trouped.member import trouped_binary
from trouped.supervisor.config.flags import FLAGS

pytestmark = [pytest.mark.e2e, pytest.mark.long, pytest.mark.parametrize("version", [LATEST])]
SPARSE_METRICS = r"trouped_(actor_current_message|edge_(dropped|gaps|lost))"
"""These have samples only at times, so a scrape says nothing about them."""
MANUAL = ("README.md", "docs/*.md")
TEST_KIT_PAGES = (
    "docs/reference/pytest.md",
    "docs/reference/messages.md",
    "docs/observe/test-kit.md",
    "docs/observe/isolation.md",
    "docs/observe/fault-injection.md",
)
LIST_OPTIONS = """
from trouped.cli.command_table import COMMANDS
for command in COMMANDS:
    for flag in (*command.flags, *command.shared_flags):
        for name in filter(None, (flag.name, flag.alias)):
            print(f"{command.name}:{name}")
"""
SOURCE = ("*.py", "*.sh", "bin", ":!tests", ":!benchmarks")
SECONDS = 60


def output(*command):
    return subprocess.check_output(command, text=True, cwd=ROOT, timeout=SECONDS)


def found_in(version, pattern, paths):
    """Return the matches in a release's files, or with `version` None in the present ones."""
    commit = [COMMITS[version]] if version else []
    return set(output("git", "grep", "-IohP", pattern, *commit, "--", *paths).splitlines())


def options_in(text):
    """Return the options with which the lines of a help text begin."""
    heads = re.findall(r"^ {2}(?: {4})?(-\S.*?)(?:  |$)", text, re.MULTILINE)
    found = {name for head in heads for name in re.findall(r"(?:^|, )(--?\w[\w-]*)", head)}
    return found - {"-h", "--help"}


def test_flags_of_members_proxies_and_the_demo(released, version):
    text = output(released(version), "--help")
    names = {option.lstrip("-") for option in options_in(text)}

    assert "data-dir" in names
    assert names - set(FLAGS) == set()
    for program in re.findall(r"^  trouped ([a-z][\w-]*)$", text, re.MULTILINE):
        words = [program, "--help"] if program == "demo" else [program, "start", "--help"]
        old, new = (
            options_in(output(one, *words)) for one in (released(version), trouped_binary())
        )
        assert old
        assert old - new == set(), program


def test_documented_variables(released, version):
    released(version)  # which skips the test if the commit is missing
    pattern = r"\b(ETCD|ETCDCTL|TROUPED|GOFAIL|AWS)_[A-Z0-9_]*[A-Z0-9]\b"
    present = found_in(None, pattern, (".", ":!*.md"))
    present |= {f"ETCD_{name.upper().replace('-', '_')}" for name in FLAGS}
    present |= {variable(flag.name) for group in shared_flags.GROUPS for flag in group}
    documented = found_in(version, pattern, MANUAL)

    assert documented - present == set()
    documented -= {"ETCD_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD_FILE"}  # protection.py derives them
    assert documented & found_in(version, pattern, SOURCE) <= found_in(None, pattern, SOURCE)


def test_commands_and_their_options(released, version):
    python = Path(released(version)).with_name("python")
    old, new = output(python, "-P", "-c", LIST_OPTIONS), {one.name: one for one in COMMANDS}

    assert "fault:for" in old
    for line in old.splitlines():
        command, option = line.split(":")
        assert new[command].find_flag(option), line


def test_documented_fixtures_methods_messages_and_faults(released, version):
    released(version)
    names = found_in(version, r"(?<=[`.])[A-Za-z][\w-]+(?=[`( ])|(?<=^### )\w+$", TEST_KIT_PAGES)
    old, new = (found_in(one, r"[\w-]+", SOURCE) for one in (version, None))

    assert {"isolated_actor", "kill_actor", "Apply", "fsync-slow"} <= names & old
    unreleased = (ROOT / "CHANGELOG.md").read_text().partition(f"\n## {version}\n")[0]
    announced = re.findall(r"[\w-]+", " ".join(re.findall(r"`(.*?)`", unreleased)))
    assert names & old - new <= set(announced)


def test_names_of_metrics_that_a_scrape_may_lack(released, version):
    released(version)
    pattern = r'(?<=")trouped_\w+(?=")'

    assert found_in(version, pattern, SOURCE) - found_in(None, pattern, SOURCE) == set()


def test_documented_imports(released, version):
    released(version)
    for statement in found_in(version, r"^from [\w.]+ import [\w, ]+$", MANUAL):
        exec(statement, {})


# --- running members ------------------------------------------------------------------------------


def possible_routes(version):
    """Return the paths that a release's source may stand for. Its member tells which exist."""
    paths = found_in(version, r'(?<=["}])/[a-z][\w/.-]*(?=["?])', (*SOURCE, "*.proto"))
    paths |= found_in(version, r"(?<=`)/[a-z][\w/.-]*(?=[`?])", MANUAL)
    words = found_in(
        version, r'(?<=")[a-z]+(\.json)?(?=")', ("*debug*.py", "*/cluster/queries.py", ":!tests")
    )
    pages = {f"/{word}{end}" for word in words for end in ("", ".json", "/applier.json")}
    calls = found_in(version, r'(?<=[" ])([a-z]+(/[a-z-]+)+|watch)(?=[" ])', SOURCE)
    paths |= {f"/debug/actors{one}" for one in paths | pages}
    return paths | {f"/{api}/{call}" for api in ("v2", "v3") for call in calls}


def is_served(member, path):
    with closing(HTTPConnection(member.endpoint, timeout=SECONDS)) as connection:
        connection.request("GET", path)
        return connection.getresponse().status != 404


def metrics(cluster):
    """Return each series of a leader that has served requests, with its type and label names."""
    client = cluster.client(leader := cluster.leader())
    client.put(b"key", b"value")
    client.get(b"key")
    assert is_served(leader, "/readyz")  # its series appear with the first check
    with closing(HTTPConnection(leader.endpoint, timeout=SECONDS)) as connection:
        connection.request("GET", "/metrics")
        families = list(text_string_to_metric_families(connection.getresponse().read().decode()))
    families = [one for one in families if not re.fullmatch(SPARSE_METRICS, one.name)]
    return {(family.name, family.type) for family in families} | {
        (sample.name, label)
        for one in families
        for sample in one.samples
        for label in sample.labels
    }


def with_features(folder):
    flags = ["--enable-faults", "--enable-v2", "--manage-space"]
    flags.append(f"--backup-url=file://{folder}/backup")
    return Cluster(folder, size=2, flags=flags)


@pytest.fixture(scope="module")
def present(tmp_path_factory):
    with with_features(tmp_path_factory.mktemp("present")) as cluster:
        yield cluster


@pytest.mark.slow
def test_routes_and_metrics(released, version, present, tmp_path):
    with of_release(with_features(tmp_path), released(version)) as old:
        leader = old.leader()
        routes = {path for path in possible_routes(version) if is_served(leader, path)}
        series = metrics(old)

    assert {"/health", "/debug/actors/tree.json"} <= routes
    leader, deadline = present.leader(), time.monotonic() + SECONDS
    lost = {path for path in routes if not is_served(leader, path)}
    while series and time.monotonic() < deadline:  # findings appear some time after a scrape
        series -= metrics(present)
    lost |= set(map(" ".join, series))
    assert not lost, "\n".join(sorted(lost))
