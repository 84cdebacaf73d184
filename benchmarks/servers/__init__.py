"""Starts the servers under test, and measures their processes."""
