"""The simulated form of the environment, in which unchanged actors run in virtual time.

All simulated processes share one OS thread, and a seed decides in which order they run. Files,
SQLite, pipes and Unix sockets are real: with one thread, the kernel treats them deterministically.
"""
