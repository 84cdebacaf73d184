"""Tests of trouped.actors.gateway.http."""
