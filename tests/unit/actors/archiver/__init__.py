"""Tests of the archiver, in simulated time."""
