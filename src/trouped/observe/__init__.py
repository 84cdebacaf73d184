"""Inspects a running member's actors, for `troupectl` and the HTTP debug endpoints."""
