"""The soak test: three members serve a Kubernetes-shaped load for hours, with regular faults.

`run.py` runs it and writes what it observes to files. `verdict.py` and `charts.py` read only those
files. `python -m tests.soak --help` lists the options.
"""
