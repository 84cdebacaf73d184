"""Tests of a live migration, without processes."""
