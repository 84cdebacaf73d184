"""`make bench-targets`: the speed that tests report, beside its targets and the last release."""
