"""The handlers of the `troupectl` commands for backups, space, administration and testing."""
