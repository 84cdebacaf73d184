"""The soak test: three members serve a Kubernetes-shaped load for hours, with regular faults.

`run.py` runs it and writes what it observes to files. `verdict.py` and `charts.py` read only those
files. `python -m tests.soak --help` lists the options.

The test shrinks SQLite's page caches to 2 MiB. With the usual cache, which each installed snapshot
empties, the applier swings between 40 and 75 MiB, and the check mistakes that for a leak.
"""
