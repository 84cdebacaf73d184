"""Benchmarks of what a member uses: CPU at rest, work per request, disk space and memory."""
