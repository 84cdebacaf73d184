"""trouped: an etcd-compatible key-value store as a troupe of supervised actors.

The packages `actors`, `storage`, `supervisor`, `transport` and `docs` are folders at the top of the
repository. Comments name files by their path within this package, such as `kv/machine.py`.
"""

__version__ = "0.10.0"
"""The version of trouped itself, also read by setup.cfg. `kv/version.py` has etcd's versions."""
