"""How often a member that does not lead looks at the archive."""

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
