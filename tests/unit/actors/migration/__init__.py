"""Tests of following a source, without processes."""
