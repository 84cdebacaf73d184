"""The counters that actors keep in shared memory, and their export as Prometheus metrics."""
