"""Supervision: starts the actors, restarts those that fail, and stops them in order."""
