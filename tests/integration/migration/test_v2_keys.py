"""A live migration cannot carry v2 keys, so it refuses a source that has any."""

import pytest

from tests.support.cluster import Cluster
from tests.support.member.v2_client import V2Client
from tests.support.migration.clusters import Target

pytestmark = [pytest.mark.e2e, pytest.mark.long]


def test_v2_keys_stop_the_copy_and_the_promotion_until_they_are_deleted(tmp_path):
    with (
        Cluster(tmp_path / "source", 1, flags=["--enable-v2"]) as source,
        V2Client(source.endpoints[0]) as v2,
    ):
        v2.put("/leader", value="db1")
        target = Target(tmp_path, source)
        (member,) = target.members
        try:
            target.spawn_new()
            target.wait_for(lambda: "troupectl snapshot restore" in member.log, "the refusal")
            assert "v2 keys" in target.follow("promote").stderr
            assert source.members[0].log.count("sending database snapshot") == 1

            v2.delete("/leader")
            member.restart()
            v2.put("/later", value="db2")
            assert "v2 keys" in target.follow("promote").stderr

            v2.delete("/later")
            assert target.report("promote")["phase"] == "promoted"
        finally:
            target.stop()


def test_promotion_downloads_no_snapshot_of_a_source_that_never_had_v2_keys(tmp_path):
    with Cluster(tmp_path / "source", 1) as source:
        (giver,) = source.members
        with source.client(giver) as client:
            for number in range(30):
                client.put(b"key%d" % number, bytes([number]) * 1_000_000)
        target = Target(tmp_path, source)
        try:
            target.start()

            assert target.report("promote")["phase"] == "promoted"
            assert giver.log.count("successfully sent database snapshot") == 1
        finally:
            target.stop()
