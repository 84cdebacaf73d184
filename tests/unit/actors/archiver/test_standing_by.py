"""How a member that does not lead looks at the archive."""

import pytest


@pytest.mark.parametrize(
    ("has_leader", "checks", "waiting"), [(True, 2, ""), (False, 20, "a leader")]
)
def test_without_a_leader_it_looks_every_second(
    world, trio, monkeypatch, has_leader, checks, waiting
):
    uploader, found = trio.members[1].uploader, []
    standing = uploader._published()
    monkeypatch.setattr(
        uploader, "_published", lambda: standing._replace(leader=standing.leader * has_leader)
    )
    monkeypatch.setattr(uploader._observer, "check", lambda _, given: found.append(given))

    world.run(20)

    assert (len(found), uploader.stats()["waiting_for"]) == (checks, waiting)


@pytest.mark.parametrize("another_has_led", [False, True])
def test_an_empty_destination_is_suspect_only_after_another_leader(world, another_has_led):
    cluster = world.cluster()
    uploader = cluster.leader.uploader
    standing = uploader._published()
    leader = standing.member_id + another_has_led

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            uploader, "_published", lambda: standing._replace(leader=leader, is_leader=False)
        )
        world.run(1)
    world.run(3)

    assert ("another member has led" in cluster.warnings()) == another_has_led


def test_a_lagging_follower_does_not_call_its_own_backup_foreign(world, trio, monkeypatch):
    _, successor, lagging = trio.members
    world.run(12)
    with monkeypatch.context() as patch:
        patch.setattr(lagging, "catch_up", lambda: None)
        successor.restart()
        trio.elect(successor)
        trio.put()
        world.run(35)
    assert "either it is behind its leader" in lagging.uploader.stats()["error"]
    assert "another history" not in trio.warnings()

    trio.put()
    world.run(12)
    assert not lagging.uploader.stats()["error"]
