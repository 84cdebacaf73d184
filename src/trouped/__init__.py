"""trouped: an etcd-compatible key-value store as a troupe of supervised actors.

The sub-packages are the folders at the top of the repository; setup.cfg maps them to this name.
"""

__version__ = "0.6.0"
"""The version of trouped itself, also read by setup.cfg. `kv/version.py` has etcd's versions."""
