"""The archiver's steps end even if a writer is faster."""

import pytest

from tests.support.backup.fakes import SECOND, MemoryBucket
from tests.support.backup.world import Link
from trouped.storage.archive import changes
from trouped.storage.archive.segment import last_sequence, segment_name


def test_upload_of_a_growing_backlog_is_divided_into_steps(world, cluster, monkeypatch):
    def write_meanwhile(_verb):
        world.time.now_ms += SECOND
        assert cluster.put() + cluster.put() < 100

    monkeypatch.setattr(changes, "SEGMENT_BYTES", 1)
    cluster.leader.link.fault = write_meanwhile
    world.run(1)
    cluster.leader.link.fault = lambda _: None
    world.run(1)
    assert world.restored(cluster.store) == cluster.state


@pytest.mark.parametrize("added_per_read", [0, 3])
def test_search_for_the_last_segment_ends(world, added_per_read):
    def add(count):
        for _ in range(count):
            link.store.create(segment_name(len(link.store.objects) + 1), [b""])
        assert len(link.store.objects) < 100

    for count in range(20):
        link = Link(world, MemoryBucket())
        link.fault = lambda _: add(added_per_read)
        add(count)
        assert count <= last_sequence(link, 0) <= len(link.store.objects)
