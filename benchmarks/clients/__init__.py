"""Small gRPC clients, with which the benchmarks prepare and observe a server."""
