"""The member's audit log output and crash reports."""
