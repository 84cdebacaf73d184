"""Runs one actor by itself for testing and debugging, with stubs in place of the other actors."""
