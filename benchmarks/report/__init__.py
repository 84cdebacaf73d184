"""Formats and saves results, and fills the tables of docs/reference/benchmarks.md."""
