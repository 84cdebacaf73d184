"""Managed space, `troupectl usage` and `troupectl hot` on real members."""
