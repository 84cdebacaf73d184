"""Tests of the decisions of a live migration."""
