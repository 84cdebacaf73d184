"""A module of process tests starts when a core is free, or when CPU time is idle."""

import pytest

from tests.support import admission

pytestmark = pytest.mark.slow


class Machine:
    """Is saturated until `idle_from`, and has one idle core afterwards."""

    def __init__(self, idle_from):
        self.now, self._idle_from = 0.0, idle_from

    def sleep(self, seconds):
        self.now += seconds

    def idle_seconds(self):
        return max(0.0, self.now - self._idle_from)


@pytest.mark.parametrize(
    ("free_from", "idle_from", "start"), [(0, 100, 0), (31, 100, 31), (100, 0, 2), (100, 9.5, 12)]
)
def test_a_module_waits_for_room(monkeypatch, free_from, idle_from, start):
    machine = Machine(idle_from)
    monkeypatch.setattr(admission, "time", machine)
    monkeypatch.setattr(admission, "idle_seconds", machine.idle_seconds)

    admission.wait_for_room(lambda: machine.now >= free_from)

    assert machine.now == pytest.approx(start, abs=0.1)
