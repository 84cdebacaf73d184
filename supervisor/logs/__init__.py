"""The member's log output, its rotation, and crash reports."""
