"""The lock of buggy_lock.py, with both bugs fixed: each request is safe to repeat or to delay."""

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
            failure=[{"request_range": {"key": self.key}}],
        )
        if response.get("succeeded"):
            return True
        # A request that timed out may have been applied, so the holder may be this very client.
        holder = response["responses"][0]["response_range"]["kvs"][0]
        return holder.get("lease") == self.lease

    def release(self):
        """Free the lock, unless the lease has expired and another client has taken the lock."""
        self.etcd.call(
            "kv/txn",
            compare=[{"key": self.key, "target": "LEASE", "lease": self.lease}],
            success=[{"request_delete_range": {"key": self.key}}],
        )
