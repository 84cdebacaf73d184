"""Deletes compacted history from the database (*pruning*), a few rows per transaction.

A Compact request deletes nothing; it only advances the compact revision, called C here. Pruning
then makes one pass over the history rows up to C, oldest first, in short transactions called
*slices*:

1. Each row supersedes the previous row of the same key, so that previous row is deleted.
2. A tombstone below C is deleted, along with its key if the key has no later row. A tombstone
   exactly at C stays until the next compaction, because a watch that starts at C must see the
   delete.
3. The pass saves its position in the same transaction as the deletions, so it can resume after a
   crash. After the next compaction, the new pass starts at the previous compact revision, so that
   it deletes the tombstones that rule 2 kept there.

Pruning changes nothing that is readable at C or later, so a pass can pause anywhere for any length
of time.
"""

from __future__ import annotations

from trouped.base.records import frozen, replaced
from trouped.kv.store import REVISION_MAX, row_id
from trouped.storage.db.store import SqliteStore, meta


@frozen
class PruneProgress:
    """The outcome of one call of `prune_slice`.

    `rows` counts the history rows examined, and `keys` the history rows deleted. `finished` means
    that all compacted history has now been pruned.
    """

    rows: int
    keys: int
    finished: bool


def prune_slice(store: SqliteStore, rows: int, revision: int = REVISION_MAX) -> PruneProgress:
    """Prune part of the compacted history, examining at most `rows` history rows.

    History above `revision` is left for later, even if it is compacted. The work runs in its own
    transaction and takes about 4 microseconds per row. Raises DiskFullError, in which case nothing
    has changed.
    """
    compact: int = store.execute("SELECT compact_revision FROM progress").get
    # The target never moves back, so that it bounds what has been deleted (archive/changes.py).
    allowed = max(min(compact, revision), meta(store, "prune_target", -1))
    if store.pruned_to() >= allowed:
        return PruneProgress(0, 0, finished=allowed == compact)
    store.begin()
    try:
        progress = _prune(store, allowed, rows)
    except BaseException:
        store.rollback()
        raise
    store.commit()
    return replaced(progress, finished=progress.finished and allowed == compact)


def _prune(store: SqliteStore, compact: int, rows: int) -> PruneProgress:
    position = meta(store, "prune_place", 0)
    target = meta(store, "prune_target", -1)
    if target != compact:
        position = min(position, row_id(max(target, 0)))
        store.set_meta("prune_target", compact)
    # The keys are not loaded, because each can be as large as a value.
    seen = store.execute(
        "SELECT id, prev, version FROM history WHERE id >= ? AND id < ? ORDER BY id LIMIT ?",
        (position, row_id(compact + 1), rows),
    ).fetchall()
    obsolete = [(previous,) for _, previous, _ in seen if previous]
    dead = [(row,) for row, _, version in seen if version == 0 and row < row_id(compact)]
    store.executemany(
        "DELETE FROM key WHERE id = ?1 AND key = (SELECT key FROM history WHERE id = ?1)", dead
    )
    removed = _delete_rows(store, obsolete) + _delete_rows(store, dead)
    finished = len(seen) < rows
    if finished:
        store.set_meta("pruned_to", compact)
        position = row_id(max(compact, 0))
    else:
        position = seen[-1][0] + 1
    store.set_meta("prune_place", position)
    return PruneProgress(len(seen), removed, finished)


def _delete_rows(store: SqliteStore, rows: list[tuple[int]]) -> int:
    before = store.total_changes()
    store.executemany("DELETE FROM history WHERE id = ?", rows)
    return store.total_changes() - before
