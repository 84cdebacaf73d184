"""`make mutants`: measures the tests with a seeded random sample of mutmut's mutants.

Only mutmut's operators are used. Its runner cannot draw a sample, and selects tests by function
instead of by statement. Here pytest collects once, and each mutant exists only in a forked process.

The mutants are those of mutmut's operators in function bodies. Module and class constants, default
arguments, annotations, docstrings, `assert` messages and the case of strings are not mutated. Each
mutant meets up to 10 s of the fast and `thorough` tests that reach its statement,
so the score is a lower bound. A test catches it by failing or hanging, and must pass without it.
"""
