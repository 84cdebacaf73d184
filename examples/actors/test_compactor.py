"""The compactor proposes automatic compactions on the leader."""

from trouped.actors.messages import Propose


def test_history_is_kept_for_five_minutes(isolated_actor):
    flags = ["--auto-compaction-retention=5m"]
    compactor = isolated_actor("compactor", flags=flags, virtual_time=True)
    compactor.lead()
    compactor.store.put("colour", "blue")  # revision 2

    compactor.expect_no(Propose, within=295)
    compactor.expect_request("compact", revision=2, timeout=400)
