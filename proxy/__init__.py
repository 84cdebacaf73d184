"""`trouped gateway`, the TCP proxy, and what it shares with the gRPC proxy."""
