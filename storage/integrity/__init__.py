"""Finds damage to the files on disk before a request meets it."""
