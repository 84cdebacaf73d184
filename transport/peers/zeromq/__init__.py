"""ZeroMQ connections between members, optionally secured by ZeroMQ's CURVE or a TLS tunnel."""
