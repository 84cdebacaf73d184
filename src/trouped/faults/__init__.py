"""Asks a running member to inject a fault, for `troupectl fault`, the page, scenarios and pytest.

The part that suffers a fault carries it out: actors/runtime/faults.py, actors/gateway/faults/,
supervisor/faults/, storage/fs/faults.py or transport/peers/faults.py.
"""
