"""What the mirror actor and the gateways share to follow a source cluster (--follow)."""
