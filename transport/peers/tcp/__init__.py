"""Framed TCP connections that carry Raft messages directly between raft nodes."""
