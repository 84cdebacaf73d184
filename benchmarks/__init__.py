"""Benchmarks that measure trouped and a real etcd in the same run."""
