"""Tests of --follow and `troupectl follow` with real members."""
