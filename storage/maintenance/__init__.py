"""Checkpoints, pruning, vacuum and snapshot files."""
