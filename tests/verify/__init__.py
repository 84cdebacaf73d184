"""The release check, `make verify`: a shortened form of every slow suite, and one table."""
