"""A world in simulated time, and a one-member cluster that has begun its backup there."""

from contextlib import closing

import pytest

from tests.support.backup.world import World


@pytest.fixture(params=["plain", pytest.param("encrypted", marks=pytest.mark.thorough)])
def world(tmp_path, request):
    with closing(World(tmp_path, encrypted=request.param == "encrypted")) as world:
        yield world


@pytest.fixture
def cluster(world):
    cluster = world.cluster()
    world.run(3)
    return cluster


@pytest.fixture
def trio(world):
    cluster = world.cluster(3)
    world.run(3)
    return cluster
