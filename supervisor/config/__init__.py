"""A member's settings, from flags, environment variables and the configuration file."""
