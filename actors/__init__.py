"""One package for each actor, and the packages that support them. README.md says which is which."""
