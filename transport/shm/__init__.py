"""A member's shared-memory file: its slots, latency histograms and message recorders."""
