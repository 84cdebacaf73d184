"""etcd's gRPC services, one module each."""
