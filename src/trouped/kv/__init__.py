"""The replicated state machine: etcd's key-value store as a function of the Raft log.

Every member applies the same entries in the same order and must get the same results. This package
therefore has no clock, randomness or I/O. Times arrive as arguments or inside entries, and the data
lives behind the `Store` protocol, which storage/db implements with SQLite.

The data model is etcd's MVCC store (https://etcd.io/docs/latest/learning/data_model/). Each request
that changes keys advances the store's *revision*, and old revisions stay readable until they are
compacted. Unlike in etcd, one Raft entry carries a batch of requests, and retried requests are
deduplicated by sessions, as in RIFL (Lee et al., "Implementing Linearizability at Large Scale and
Low Latency", SOSP 2015).

Main modules:
- machine.py applies entries; start there. batch.py defines the format of an entry.
- apply.py, txn.py and range.py implement Put, DeleteRange, Txn and Range.
- writer.py buffers changes, and store.py defines the storage interface.
- replay.py writes revisions that were recorded in another store.
- session.py makes each request take effect exactly once.
- pages.py and response_size.py bound the memory that an entry needs.
- lease_ops.py holds the replicated state of leases.
- watch.py matches changes to watchers, and cluster.py tracks the members.
- auth/ holds users and roles, v2/ the tree of the v2 API, and migration/ the state of a copy.

Limits: revisions end at 2**39 - 1, and one revision holds fewer than 2**24 changes. The effect of
an existing operation must never change between releases, because members of different releases
apply the same entries during a rolling upgrade.
"""
