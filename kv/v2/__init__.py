"""The store of the v2 API: a tree of directories and files, replicated in the same Raft log."""
