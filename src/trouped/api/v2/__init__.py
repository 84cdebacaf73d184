"""etcd's v2 HTTP API."""
