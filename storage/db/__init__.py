"""The SQLite database and its single writer."""
