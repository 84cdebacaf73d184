"""Runs members as child processes on loopback, for the demo, scenarios and the pytest plugin."""
