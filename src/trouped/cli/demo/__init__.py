"""Temporary clusters: `trouped demo` for trying out trouped, and `trouped sandbox` for tests."""
