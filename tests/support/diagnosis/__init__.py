"""The faults of the diagnosis test, and the cluster in which they happen."""
