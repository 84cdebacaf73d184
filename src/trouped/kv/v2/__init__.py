"""The store of etcd's v2 API: a tree of directories and files that shares v3's Raft log."""
