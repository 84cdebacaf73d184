"""The base classes of all actors, with their instrumentation and fault hooks."""
