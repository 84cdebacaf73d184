"""Database upkeep: WAL checkpoints, deleting compacted history, vacuum and snapshot files."""
