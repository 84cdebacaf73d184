"""Fuzz targets for the project's parsers and its state machine.

A target is a module with `run(choices, folder)`. It builds a mostly valid input from the fuzzer's
bytes, damages it, feeds it to the real code and asserts what must hold. Any exception is a finding.
`python -m tests.fuzz` runs a target for a long time; test_targets.py runs each briefly.
"""
