"""The compactor: automatic compaction, pruning of history, and corruption checks."""
