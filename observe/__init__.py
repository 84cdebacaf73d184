"""Reads a running member from outside, for `troupectl` and the debug endpoints."""
