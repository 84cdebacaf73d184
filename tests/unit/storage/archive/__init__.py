"""Tests of the continuous backup's format, writer and restore."""
