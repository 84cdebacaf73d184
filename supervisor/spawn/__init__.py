"""Starts child processes, by forking them from a preloaded zygote."""
