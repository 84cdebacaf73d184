"""The mirror actor, which copies a source cluster into this one (--follow)."""
