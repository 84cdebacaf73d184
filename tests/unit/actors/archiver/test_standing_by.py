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
