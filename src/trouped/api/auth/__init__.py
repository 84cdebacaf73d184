"""Authenticates and authorizes client requests."""
