"""The raft node: drives the Raft core, and owns the Raft log."""
