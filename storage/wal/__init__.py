"""The Raft log on disk: a write-ahead log of entries, hard state and snapshot records."""
