"""Continuous backup to S3-compatible storage. All endpoints are on loopback."""

import os
import time
import urllib.request

import pytest

from tests.support import effort
from tests.support.backup.checks import (
    check_restores,
    destroy,
    kill_actors_and_leaders,
    restorable_revision,
    wait_archived,
)
from tests.support.backup.fake_s3 import fake_s3
from tests.support.backup.load import Load
from tests.support.backup.s3 import (
    BUCKET,
    KEY_ID,
    SECRET,
    create_bucket,
    proxy_to,
    seaweedfs,
)
from tests.support.cluster import Cluster
from tests.support.space import troupectl
from trouped.storage.archive.catalog import list_chains
from trouped.storage.archive.errors import ArchiveError, NameTakenError
from trouped.storage.archive.segment import list_sequences, segment_name
from trouped.storage.archive.urls import open_bucket

s3 = pytest.importorskip("trouped.storage.archive.s3", reason="needs the extra trouped[s3]")
pytestmark = pytest.mark.e2e
URL = f"s3://{BUCKET}/cluster one"
OUTAGE_SECONDS = effort.scaled(60)


@pytest.fixture
def proxy(tmp_path_factory, confine):
    with seaweedfs(tmp_path_factory.mktemp("weed")) as port, proxy_to(port) as proxy:
        confine(port)
        create_bucket()
        confine(proxy.server_port)
        yield proxy


def test_missing_credential_helper_is_a_failure_of_the_destination(tmp_path, confine, monkeypatch):
    (tmp_path / "config").write_text(f"[default]\ncredential_process = {tmp_path}/absent\n")
    with proxy_to(0) as proxy:
        confine(proxy.server_port)
        monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
        monkeypatch.delenv("AWS_ACCESS_KEY_ID")
        monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
        with pytest.raises(ArchiveError, match=r"^cannot open .*: FileNotFoundError$"):
            open_bucket(URL)


@pytest.mark.long
def test_credentials_appear_in_no_log_page_or_crash_report(tmp_path, confine):
    with proxy_to(0) as proxy:
        proxy.mode = "deny"
        confine(proxy.server_port)
        with Cluster(tmp_path, 1, flags=[f"--backup-url={URL}"]) as cluster:
            (member,) = cluster.members
            cluster.wait_for(lambda: "AccessDenied" in member.log, "the failure")
            texts = [troupectl("state", "archiver", "--data-dir", member.data_dir).stdout]
            assert "AccessDenied" in texts[0]
            cluster.kill_actor(member, "archiver")
            cluster.wait_for(lambda: member.log.count("AccessDenied") > 1, "the restart")
            for path in ("/metrics", "/debug/vars", "/debug/actors"):
                with urllib.request.urlopen(member.url + path) as response:
                    texts.append(response.read().decode())
        texts += [troupectl("backup", "list", URL).stderr]
    assert "the server answered AccessDenied" in texts[-1]
    files = [path for path in tmp_path.rglob("*") if path.is_file()]
    assert any("crash" in str(path.relative_to(tmp_path)) for path in files)
    for content in [*map(str.encode, texts), *(path.read_bytes() for path in files)]:
        assert KEY_ID.encode() not in content
        assert SECRET.encode() not in content


@pytest.mark.slow
def test_objects_of_any_size_are_created_only_once(proxy):
    bucket = open_bucket(URL)
    for size in (10, s3.PART_BYTES, s3.PART_BYTES + 10):
        name, content = f"folder/{size}", os.urandom(size)
        bucket.create(name, [content[:5], content[5:]])
        with pytest.raises(NameTakenError):
            bucket.create(name, [bytes(size)])
        assert b"".join(bucket.read(name)) == content
    bucket.delete([*bucket.names("folder"), "folder/absent"])
    assert not list(bucket.names("folder"))


@pytest.mark.slow
def test_restores_equal_the_source_after_kills_throttling_and_an_outage(
    tmp_path, proxy, keys, monkeypatch, figure
):
    monkeypatch.setattr(s3, "PAGE_NAMES", 7)
    bucket = open_bucket(URL)
    flags = [*keys.member_flags, f"--backup-url={URL}", "--backup-snapshot-interval=10s"]
    with Cluster(tmp_path / "cluster", flags=flags) as cluster:
        wait_archived(cluster, bucket)
        with Load(cluster) as load:
            kill_actors_and_leaders(cluster, bucket, load, leaders=2)
            wait_archived(cluster, bucket, load.acknowledged[-1][1])
            proxy.mode, before = "hang", len(load.acknowledged)
            time.sleep(OUTAGE_SECONDS)
            assert len(load.acknowledged) > before + OUTAGE_SECONDS
            proxy.mode = "throttle"
            cluster.wait_for(lambda: proxy.throttled > 3, "throttled uploads")
            wait_archived(cluster, bucket, load.acknowledged[-1][1])
            proxy.mode = "pass"
            load.archived = restorable_revision(bucket)
            load.wait_for_samples(100)
            destroy(cluster)
    check_restores(bucket, keys, load, tmp_path, figure, effort.scaled(50))
    assert proxy.continued_listings
    assert troupectl("backup", "verify", URL, *keys.reader_flags).returncode == 0
    check_damage(bucket, keys, tmp_path / "restored")


def check_damage(bucket, keys, data_dir):
    bucket.delete(list(bucket.names("snapshots"))[1:])
    name = segment_name(list(list_sequences(bucket))[-2])
    content = b"".join(bucket.read(name))
    for damaged in (content[:-1], content[:50] + bytes([content[50] ^ 1]) + content[51:], None):
        bucket.delete([name])
        if damaged is not None:
            bucket.create(name, [damaged])
        done = troupectl("backup", "restore", URL, "--data-dir", data_dir, *keys.reader_flags)
        assert f"Error: {name} is " in done.stderr
        assert "the last restorable revision before it is " in done.stderr
        assert not data_dir.exists()


@pytest.mark.slow
@pytest.mark.parametrize(("pause_seconds", "is_saved"), [(0.8, True), (60, False)])
def test_stop_waits_for_a_slow_store_or_fails(tmp_path, confine, keys, pause_seconds, is_saved):
    with fake_s3() as server:
        confine(server.server_port)
        flags = [*keys.member_flags, f"--backup-url={URL}", "--backup-interval=10m"]
        with Cluster(tmp_path, 1, flags=flags) as cluster:
            (member,) = cluster.members
            cluster.wait_for(lambda: "archived a snapshot" in member.log, "the snapshot")
            revision = cluster.client(member).put(b"last", b"")
            server.pause_seconds = pause_seconds
            assert member.terminate() == (0 if is_saved else 89)
        server.pause_seconds = 0
        assert (list_chains(open_bucket(URL))[-1].end[0] == revision) == is_saved
        assert ("may lack the last changes" in member.log) != is_saved
