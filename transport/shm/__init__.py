"""A member's shared-memory file: each actor's counters, latency histograms and recent messages."""
