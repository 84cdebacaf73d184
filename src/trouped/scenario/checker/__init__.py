"""Decides whether a recorded history of client operations keeps etcd's guarantees. No I/O."""
