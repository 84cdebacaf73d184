"""Formats and saves results, and fills the tables of docs/benchmarks.md."""
