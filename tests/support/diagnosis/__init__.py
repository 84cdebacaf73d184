"""The faults of the diagnosis test, and the manual's table of its results."""
