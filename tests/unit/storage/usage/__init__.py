"""Tests of measuring space by prefix."""
