"""Injects the faults that the supervisor carries out: signals, disk faults and failpoints.

The failpoints are controlled through the API of gofail, etcd's failpoint library.
"""
