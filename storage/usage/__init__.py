"""Measures the space that keys take, by prefix, in a member's database or in a backup file."""
