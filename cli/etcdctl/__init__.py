"""The parts of `troupectl` that stand in for etcdctl: flags, client and key commands."""
