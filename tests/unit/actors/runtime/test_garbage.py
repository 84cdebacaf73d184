"""An old cycle is freed soon in an idle actor, and eventually in one that is never idle."""

import gc
import weakref

import pytest

from trouped.actors.runtime.garbage import GarbageCollector


class Cycle:
    def __init__(self):
        self.itself = self


@pytest.mark.parametrize(("batches_per_second", "freed_at"), [(1, 20), (5000, 300)])
@pytest.mark.thorough
def test_a_cycle_that_outlives_a_period_is_freed(request, batches_per_second, freed_at):
    request.addfinalizer(gc.enable)
    gc.disable()
    collector, cycle = GarbageCollector(0), Cycle()
    reference = weakref.ref(cycle)
    collector.tick(10, 10 * batches_per_second)
    del cycle

    for now in range(11, freed_at + 1):
        assert reference() is not None
        collector.tick(now, now * batches_per_second)

    assert reference() is None
