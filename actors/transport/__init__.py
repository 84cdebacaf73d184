"""The transport: owns the peer port and the links to the other members."""
