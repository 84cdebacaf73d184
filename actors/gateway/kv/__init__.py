"""The gateway's write path and read path, for keys and leases."""
