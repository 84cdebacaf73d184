"""ZeroMQ links between transports, with CURVE or inside a TLS tunnel."""
