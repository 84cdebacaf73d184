"""File I/O for storage, including test variants that record operations or inject disk faults."""
