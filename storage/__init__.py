"""A member's data on disk: the Raft log, the SQLite database and backup files.

DESIGN.md explains the files and why they survive a crash.
"""
