"""The terminal tables of `troupectl`."""
