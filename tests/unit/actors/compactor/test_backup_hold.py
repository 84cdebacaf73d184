"""How long pruning waits for the archiver."""

from trouped.actors.compactor.backup_hold import CONFIRMATION_SECONDS, HOLD_SECONDS, BackupHold


def test_history_within_the_interval_waits_for_the_archiver_for_a_limited_time():
    hold = BackupHold(interval_seconds=60)
    assert hold.poll(0, revision=9, compacted=0, archived=2) == 0

    assert hold.poll(30, revision=9, compacted=8, archived=2) == 2
    assert hold.poll(31, revision=9, compacted=8, archived=5) == 5
    assert hold.poll(30 + HOLD_SECONDS, revision=9, compacted=8, archived=5) == 8


def test_history_older_than_the_interval_and_its_confirmation_is_pruned_at_once():
    hold = BackupHold(interval_seconds=2)
    hold.poll(0, revision=5, compacted=0, archived=0)

    assert hold.poll(HOLD_SECONDS, revision=9, compacted=9, archived=0) == 0
    assert hold.poll(HOLD_SECONDS + CONFIRMATION_SECONDS, revision=9, compacted=9, archived=0) == 5


def test_nothing_beyond_the_compaction_is_pruned():
    assert BackupHold(interval_seconds=2).poll(0, revision=9, compacted=4, archived=9) == 4
