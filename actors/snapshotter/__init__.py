"""The snapshotter: SQLite WAL checkpoints, and snapshot transfer between members."""
