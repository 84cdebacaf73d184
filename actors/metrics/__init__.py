"""The counters that actors keep in shared memory, and their Prometheus families."""
