"""The transport: owns the peer port and the network connections to the other members."""
