"""Runs the image `as-etcd` as files for etcd's and Bitnami's images do.

Where the default image fails in the same situation, its advice must name `as-etcd`.
"""

import os
import sys
from collections.abc import Iterator
from functools import partial
from ipaddress import ip_address
from pathlib import Path

import pytest

from tests.integration.image.conftest import Start
from tests.support.image.engine import docker, log_of, published, why_not
from tests.support.image.member_log import entries, serving
from trouped.pytest_trouped.client import Client

pytestmark = [pytest.mark.slow, pytest.mark.e2e]
TARGET = "--target as-etcd"
ALLOW = "--env=ALLOW_NONE_AUTHENTICATION=yes"
LOOPBACK = {(2379, "loopback"), (2380, "loopback")}
VOLATILE = "the data will not outlive this member"


@pytest.fixture
def as_etcd(start: Start, image: str) -> Start:
    """Like `start`, with the other image."""
    if os.environ.get("TROUPED_TEST_IMAGE") and (reason := why_not(f"{image}-as-etcd")):
        pytest.skip(reason)
    return partial(start, image=f"{image}-as-etcd")


@pytest.fixture
def volume(engine: object) -> Iterator[str]:
    """A new named volume. Request it before `start`, so that it is removed after the containers."""
    name = docker("volume", "create", f"trouped-test-{os.getpid()}")
    yield name
    docker("volume", "rm", name)


def refusal(container: str) -> str:
    """Return the advice of a member that does not start."""
    assert docker("wait", container) == "1"
    (line,) = entries(container, "fatal")
    return str(line["advice"])


def listening(container: str) -> set[tuple[int, str]]:
    """Return a container's listening TCP ports, each with "loopback" or "exposed"."""
    found = set()
    tables = docker("exec", container, "sh", "-c", "cat /proc/net/tcp*")
    for row in map(str.split, tables.splitlines()):
        if row[3] == "0A":
            host, port = row[1].split(":")
            words = (int(host[at : at + 8], 16) for at in range(0, len(host), 8))
            address = ip_address(b"".join(word.to_bytes(4, sys.byteorder) for word in words))
            found.add((int(port, 16), "loopback" if address.is_loopback else "exposed"))
    return found


def assert_keeps_a_key(start: Start, *command: str, options: tuple[str, ...]) -> None:
    """A healthy member stores a key, and the next container has it."""
    first = serving(start(*command, options=options))
    docker("exec", first, "trouped-health-check")
    docker("exec", first, "etcdctl", "put", "key", "kept")
    docker("stop", first)
    assert VOLATILE not in log_of(first)

    second = serving(start(*command, options=options))

    assert docker("exec", second, "etcdctl", "get", "key", "--print-value-only") == "kept"


def test_it_runs_as_root_in_etcds_directory_and_listens_on_loopback(as_etcd: Start) -> None:
    container = serving(as_etcd())

    assert docker("exec", container, "sh", "-c", "id -u; pwd").split() == ["0", "/var/lib/etcd"]
    assert docker("exec", container, "ls", "/var/lib/etcd") == "default.etcd"
    assert docker("inspect", "--format={{len .Mounts}}", container) == "0"
    assert VOLATILE in log_of(container)
    assert listening(container) == LOOPBACK


@pytest.mark.parametrize(
    ("point", "mode", "flags"),
    [
        ("/data", 0o755, ["--data-dir=/data"]),
        ("/var/lib/etcd", 0o700, []),
        ("/bitnami/etcd", 0o755, []),
    ],
    ids=["own path", "etcd", "bitnami"],
)
def test_a_bind_mount_of_another_user(
    start: Start, as_etcd: Start, tmp_path: Path, point: str, mode: int, flags: list[str]
) -> None:
    tmp_path.chmod(mode)
    options = (f"--volume={tmp_path}:{point}",)

    assert TARGET in refusal(start(*flags, options=options))
    assert_keeps_a_key(as_etcd, *flags, options=options)


def test_a_named_volume_at_a_path_of_its_own(volume: str, start: Start, as_etcd: Start) -> None:
    command, options = ("etcd", "--data-dir=/etcd"), (f"--volume={volume}:/etcd",)

    assert TARGET in refusal(start(*command, options=options))
    assert_keeps_a_key(as_etcd, *command, options=options)


def test_a_read_only_root_without_a_tmpfs(volume: str, start: Start, as_etcd: Start) -> None:
    options = ("--read-only", "--entrypoint=etcd", f"--volume={volume}:/var/lib/etcd")

    assert TARGET in refusal(start(options=options))
    assert_keeps_a_key(as_etcd, options=options)


def test_bitnamis_consent_opens_only_the_client_port(as_etcd: Start) -> None:
    container = serving(as_etcd(options=(ALLOW, "--publish=127.0.0.1::2379")))

    with Client(published(container, 2379)) as client:
        client.put(b"key", b"value")
    docker("exec", container, "trouped-health-check")
    assert listening(container) == {(2379, "exposed"), (2380, "loopback")}


def test_bitnamis_consent_opens_nothing_in_the_default_image(start: Start) -> None:
    container = serving(start(options=(ALLOW,)))

    (warning,) = [line for line in entries(container, "warn") if "loopback" in line["msg"]]
    assert TARGET in warning["advice"]
    assert listening(container) == LOOPBACK


@pytest.mark.parametrize(
    ("command", "options"),
    [
        (("etcd", "--listen-client-urls", "http://127.0.0.1:2379"), ()),
        ((), ("--env=ETCD_LISTEN_CLIENT_URLS=http://127.0.0.1:2379",)),
        (("--config-file=/etcd.yaml",), ()),
    ],
    ids=["flag", "variable", "file"],
)
def test_bitnamis_consent_overrides_no_setting(
    as_etcd: Start, tmp_path: Path, command: tuple[str, ...], options: tuple[str, ...]
) -> None:
    (tmp_path / "etcd.yaml").write_text("name: a\n")
    file = f"--volume={tmp_path}/etcd.yaml:/etcd.yaml:ro"

    container = serving(as_etcd(*command, options=(ALLOW, file, *options)))

    assert listening(container) == LOOPBACK
    assert TARGET not in log_of(container)


def test_bitnamis_configuration_file_is_used(as_etcd: Start, tmp_path: Path) -> None:
    (tmp_path / "etcd.yaml").write_text("name: a\n")
    file = f"--volume={tmp_path}/etcd.yaml:/opt/bitnami/etcd/conf/etcd.yaml:ro"

    assert listening(serving(as_etcd(options=(ALLOW, file)))) == LOOPBACK


def test_bitnamis_consent_does_not_excuse_a_root_password(as_etcd: Start) -> None:
    container = as_etcd(options=(ALLOW, "--env=ETCD_ROOT_PASSWORD=swordfish"))

    assert docker("wait", container) == "1"
    assert "ETCD_ROOT_PASSWORD has no effect" in log_of(container)


def test_a_volume_at_the_data_directory_of_older_images_is_used(
    volume: str, as_etcd: Start
) -> None:
    options = (f"--volume={volume}:/default.etcd",)

    assert refusal(as_etcd("--data-dir=default.etcd", options=options)).endswith("=/default.etcd")
    assert_keeps_a_key(as_etcd, options=options)


def test_data_of_the_default_image_is_not_left_behind(
    volume: str, start: Start, as_etcd: Start
) -> None:
    options = (f"--volume={volume}:/var/lib/trouped",)
    first = serving(start(options=options))
    docker("exec", first, "etcdctl", "put", "key", "kept")
    docker("stop", first)

    assert "absolute path" in refusal(as_etcd(options=options))
    second = serving(as_etcd("--data-dir=/var/lib/trouped/default.etcd", options=options))
    assert docker("exec", second, "etcdctl", "get", "key", "--print-value-only") == "kept"
