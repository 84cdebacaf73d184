"""A lock that works as long as nothing fails. It has two bugs, which test_lock.py exposes."""

from etcd_json import encode


class Lock:
    """A lock that is a key with a lease, so that it is freed if its holder dies."""

    def __init__(self, etcd, key, owner, ttl_seconds=60):
        self.etcd = etcd
        self.key = encode(key)
        self.owner = encode(owner)
        self.lease = etcd.call("lease/grant", TTL=ttl_seconds)["ID"]

    def try_acquire(self):
        """Take the lock if it is free, and return whether this client holds it."""
        response = self.etcd.call(
            "kv/txn",
            compare=[{"key": self.key, "target": "CREATE", "create_revision": 0}],
            success=[{"request_put": {"key": self.key, "value": self.owner, "lease": self.lease}}],
        )
        return response.get("succeeded", False)

    def release(self):
        """Free the lock."""
        self.etcd.call("kv/deleterange", key=self.key)
