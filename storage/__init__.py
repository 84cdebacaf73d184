"""Everything on disk; DESIGN.md explains the files and why they survive a crash."""
