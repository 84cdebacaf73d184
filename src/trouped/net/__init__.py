"""Client-facing networking: sockets, addresses and protocols, without etcd services."""
