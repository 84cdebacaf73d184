"""`make mutants`: measures the tests with a seeded random sample of mutmut's mutants.

Only mutmut's operators are used. Its runner cannot draw a sample, and selects tests by function
instead of by statement. Here pytest collects once, and each mutant exists only in a forked process.
"""
