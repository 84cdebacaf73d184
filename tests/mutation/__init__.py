"""`make mutants`: measures the tests with a seeded random sample of mutmut's mutants.

Only mutmut's operators are used. Its runner cannot draw a sample, and selects tests by function
instead of by statement. Here each job collects the tests once (job.py), and runs them in forked
processes. It has its own copy of the source (sandbox.py), for the tests that start real members.

The mutants are those of mutmut's operators in function bodies. Module and class constants, default
arguments, annotations, docstrings, `assert` messages and the case of strings are not mutated. Each
mutant meets only some of the tests that reach its statement, so the score is a lower bound. A test
catches it by failing or hanging, and must pass without it.
"""
