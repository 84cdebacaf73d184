"""`trouped grpc-proxy`: forwards calls to members and coalesces watches."""
