"""One package for each actor, and the messages that they exchange."""
