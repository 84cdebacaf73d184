"""Decides when the raft node sends proposals, read requests and appends."""
