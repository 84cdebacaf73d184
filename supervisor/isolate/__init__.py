"""Runs one actor alone, against stubs of the others."""
