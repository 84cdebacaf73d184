"""Read-only database access: short read transactions, and long scans that run in small steps."""
