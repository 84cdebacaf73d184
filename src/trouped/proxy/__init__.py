"""The TCP proxy (`trouped gateway`), the gRPC proxy (`trouped grpc-proxy`) and shared code."""
