"""The parts of `troupectl` that stand in for etcdctl: connection settings, errors, key commands."""
