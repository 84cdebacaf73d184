"""Fault injection that needs the supervisor: signals, disk faults and gofail."""
