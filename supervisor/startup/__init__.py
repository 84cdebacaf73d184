"""The steps from a configuration to a running supervisor."""
