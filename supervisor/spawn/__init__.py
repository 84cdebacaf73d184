"""Starts the actors by forking them from the zygote, a process with their modules preloaded."""
