"""What the mirror actor and the gateways share to copy a source cluster (--follow)."""
