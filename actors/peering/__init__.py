"""Peer-related code that the raft node and the transport share: codec, TLS and joining."""
