"""File operations, and the variants of them that record or inject faults."""
