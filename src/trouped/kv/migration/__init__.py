"""Live migration: the replicated state of a cluster that is a *copy* of a *source* (--follow)."""
