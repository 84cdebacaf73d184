"""Runs the image that `make dist` saves, in the ways in which etcd's image is run.

Set TROUPED_TEST_IMAGE to test an existing image instead of building one.
"""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.integration.image.conftest import Start
from tests.support.image.engine import (
    ROOT,
    EngineError,
    docker,
    log_of,
    published,
)
from tests.support.image.member_log import SERVING, entries, serving
from tests.support.supervisor.toys import eventually
from trouped.pytest_trouped.client import Client

pytestmark = [pytest.mark.slow, pytest.mark.e2e]
PUBLISH = "--publish=127.0.0.1::2379"


@pytest.mark.parametrize(
    ("options", "program"),
    [((), ()), ((), ("etcd",)), ((), ("/usr/local/bin/etcd",)), (("--entrypoint=etcd",), ())],
    ids=["flags alone", "etcd", "path of etcd", "entrypoint"],
)
def test_a_member_starts_as_pid_1_and_stops_cleanly(
    start: Start, options: tuple[str, ...], program: tuple[str, ...]
) -> None:
    container = serving(start(*program, "--name", "x", options=options))

    assert json.loads(docker("exec", container, "troupectl", "tree", "--json"))["member"] == "x"
    docker("stop", "-t", "10", container)
    assert docker("wait", container) == "0"


def test_other_commands_run(image: str) -> None:
    assert docker("run", "--rm", image, "--version").startswith("etcd Version: 3.")
    assert docker("run", "--rm", image, "/usr/local/bin/etcdctl", "version").startswith("etcdctl")
    assert "usage: trouped demo" in docker("run", "--rm", image, "demo", "--help")


@pytest.fixture(scope="module")
def go_modules() -> None:
    subprocess.run(["go", "mod", "download"], cwd=ROOT / "examples" / "golock", check=True)


@pytest.mark.usefixtures("go_modules")
@pytest.mark.skipif(shutil.which("go") is None, reason="Go is not installed")
@pytest.mark.parametrize("network", ["published", "host"])
def test_the_ci_recipe_runs_the_go_example(image: str, network: str) -> None:
    page = (ROOT / "docs" / "observe" / "other-languages.md").read_text()
    recipe = page.partition("docker build -t trouped .\n")[2].partition("```")[0]
    recipe = recipe.replace("trouped sandbox", f"{image} sandbox")
    if network == "host":
        recipe = re.sub(r" -p \S+", " --network=host", recipe)
        recipe = re.sub(r" --(port|expose)=[\d.]+", "", recipe)

    assert "PASS" in subprocess.check_output(["sh", "-ec", recipe], cwd=ROOT, text=True)


def test_etcdctl_is_a_health_check(start: Start) -> None:
    container = serving(start())

    docker("exec", container, "etcdctl", "endpoint", "health")
    assert docker("exec", container, "etcdctl", "put", "a", "b") == "OK"


def test_etcdctl_has_the_commands_of_3_5(start: Start) -> None:
    status = docker("exec", serving(start()), "etcdctl", "auth", "status")

    assert "Authentication Status: false" in status


def test_etcdutl_inspects_and_restores_a_backup(start: Start) -> None:
    container = serving(start())
    docker("exec", container, "etcdctl", "put", "a", "b")
    docker("exec", container, "etcdctl", "snapshot", "save", "version")

    def etcdutl(arguments: str) -> str:
        return docker("exec", container, "/usr/local/bin/etcdutl", *arguments.split())

    assert json.loads(etcdutl("--write-out=json snapshot status version"))["revision"] == 2
    assert json.loads(etcdutl("-w json hashkv version"))["hashRevision"] == 2
    assert "3.7" in etcdutl("version")
    etcdutl("snapshot restore version --data-dir restored")
    etcdutl("defrag --data-dir restored")


def test_a_member_serves_what_etcdctl_has_restored(start: Start) -> None:
    first = serving(start(options=("--volume=/etcd-data", "--env=ETCDCTL_API=3")))
    docker("exec", first, "etcdctl", "put", "a", "b")
    docker("exec", first, "etcdctl", "snapshot", "save", "backup.db")
    restore = "--endpoints m1:2379 --data-dir /etcd-data/new snapshot restore backup.db"

    docker("exec", first, "/usr/local/bin/etcdctl", *restore.split())

    second = serving(start("--data-dir=/etcd-data/new", options=(f"--volumes-from={first}",)))
    assert docker("exec", second, "etcdctl", "get", "a", "--print-value-only") == "b"


def test_a_restore_and_a_member_use_the_volume_of_etcds_older_images(start: Start) -> None:
    first = serving(start("--data-dir=/etcd-data", options=("--volume=/default.etcd",)))
    for command in ("put a b", "snapshot save /tmp/backup.db", "snapshot restore /tmp/backup.db"):
        docker("exec", first, "/usr/local/bin/etcdctl", *command.split())

    second = serving(start(options=(f"--volumes-from={first}",)))

    assert docker("exec", second, "etcdctl", "get", "a", "--print-value-only") == "b"
    assert "member" in docker("exec", second, "ls", "/default.etcd").split()


def test_all_programs_work_on_a_volume_at_etcds_working_directory(start: Start) -> None:
    options = ("--volume=/var/lib/etcd", "--env=ETCD_DATA_DIR=data")
    container = serving(start("--wal-dir=raft", options=options))

    docker("exec", container, "trouped-health-check")
    docker("exec", container, "etcdctl", "snapshot", "save", "backup.db")
    docker("exec", container, "etcdutl", "snapshot", "restore", "backup.db")

    found = docker("exec", container, "ls", "/var/lib/etcd").split()
    assert {"data", "raft", "backup.db", "default.etcd"} <= set(found)
    assert docker("exec", container, "ls", "/var/lib/trouped") == ""


def test_a_new_volume_at_etcds_usual_path_is_writable(start: Start) -> None:
    serving(start("etcd", "--data-dir=/etcd-data", options=("--volume=/etcd-data",)))


@pytest.mark.parametrize("mode", [0o755, 0o700], ids=oct)
def test_an_unwritable_data_directory_names_the_user_and_the_remedy(
    start: Start, tmp_path: Path, mode: int
) -> None:
    tmp_path.chmod(mode)

    container = start("--data-dir=/data", options=(f"--volume={tmp_path}:/data",))

    assert docker("wait", container) == "1"
    (line,) = entries(container, "fatal")
    assert "data directory" in line["msg"]
    assert "runs as user 65532:65532" in line["advice"]
    assert "chown -R 65532:65532" in line["advice"]


def test_the_flags_that_the_default_member_logs_make_it_reachable(start: Start) -> None:
    default = serving(start(options=(PUBLISH,)))
    (warning,) = [line for line in entries(default, "warn") if "loopback" in line["msg"]]

    advised = serving(start(*warning["advice"].split()[1:], options=(PUBLISH,)))

    with Client(published(advised, 2379)) as client:
        client.put(b"key", b"value")
    assert "loopback" not in log_of(advised)


def test_bitnamis_root_password_is_refused(start: Start) -> None:
    container = start(options=("--env=ETCD_ROOT_PASSWORD=swordfish",))

    assert docker("wait", container) == "1"
    assert "--initial-root-password-file" in log_of(container)
    assert "swordfish" not in log_of(container)


def test_a_password_file_protects_a_container_of_any_user(start: Start, tmp_path: Path) -> None:
    (tmp_path / "password").write_text("sesame\n")
    options = (f"--volume={tmp_path}/password:/password:ro", "--user=1000650000:0")  # as OpenShift
    container = start("--initial-root-password-file=/password", options=options)
    eventually(lambda: SERVING in log_of(container), "it serves", 60)

    with pytest.raises(EngineError, match="user name is empty"):
        docker("exec", container, "troupectl", "put", "a", "1")
    assert docker("exec", container, "troupectl", "--user=root:sesame", "put", "a", "1") == "OK"
