"""The faults, and the disks and links that suffer them."""
