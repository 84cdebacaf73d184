"""`troupectl fault-matrix`: injects each fault into each actor, and measures its effects."""
