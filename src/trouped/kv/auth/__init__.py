"""Replicated authentication state: users, roles, permissions and tokens."""
