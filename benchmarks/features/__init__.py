"""Benchmarks of one feature each."""
