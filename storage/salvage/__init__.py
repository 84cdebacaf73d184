"""Writes a backup of what can be verified in a damaged data directory. Start at rescue.py.

SQLite and the Raft log's recovery both stop at the first damage, and both write to their files.
This package therefore has readers of its own, which only read, and continue after damage. Whatever
grows with the number of keys or entries is kept in scratch databases.
"""
