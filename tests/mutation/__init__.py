"""`make mutants`: measures the tests with a seeded random sample of mutants.

Only the operators come from mutmut. Its runner cannot draw a sample, and selects tests by function
instead of by statement. Here each job collects the tests once (job.py), and runs them in forked
processes. It has its own copy of the source (sandbox.py), for the tests that start real members.

Those operators and the ones of miswiring.py apply to function bodies. Module and class constants,
default arguments, annotations, docstrings, `assert` messages and the case of strings stay.
Unless mypy rejects a mutant, it meets some of the tests that reach its statement, so the score is a
lower bound. A test catches it by failing or hanging, and must pass without it.
"""
