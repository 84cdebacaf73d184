"""The load generators: one in Python for gRPC and the v2 API, and one on etcd's Go client."""
