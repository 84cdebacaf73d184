"""Read views of the database, and scans that run in slices."""
