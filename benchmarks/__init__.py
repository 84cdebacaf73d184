"""Benchmarks that measure trouped and a real etcd in the same run.

The general benchmarks are the modules beside this file, and the others are in `features` and
`costs`. targets.mk has their commands. `bench` and the remaining packages are what they share.
"""
