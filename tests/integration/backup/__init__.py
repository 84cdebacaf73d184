"""Tests of --backup-url and `troupectl backup` with real members."""
