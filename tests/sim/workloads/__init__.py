"""The clients of a run. Each has a `step`, which checks its answers, and may have a `finish`."""
