"""`make bench-docs`: fills docs/reference/benchmarks.md again from all saved results."""

from benchmarks.report import page

page.write()
