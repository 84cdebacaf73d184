"""What the real archiver reads from shared memory. The backup's model supplies this itself."""

from contextlib import closing

import pytest

from tests.support.actors.shm import context, make_shm
from trouped.actors.archiver.actor import Archiver
from trouped.actors.archiver.standing import Standing
from trouped.actors.shared.applier_state import ApplierState
from trouped.actors.shared.gateway_state import GatewayState
from trouped.actors.shared.raft_state import RaftState
from trouped.actors.shared.transport_state import TransportState
from trouped.policy.egress import Trust

SLOTS = {
    ("raft-node", RaftState): {
        "cluster_id": 1,
        "member_id": 2,
        "term": 3,
        "leader": 4,
        "led_term": 3,
        "early_index": 50,
    },
    ("applier", ApplierState): {"revision": 40, "applied_index": 50},
    ("gateway-0", GatewayState): {"ready": 1},
    ("transport", TransportState): {
        "archivable_index": 48,
        "confirmed_index": 47,
        "peer_outvoted_index": 9,
        "trust": Trust.UNCONTESTED,
    },
}
LEADER = Standing(1, 2, 3, 4, True, 40, True, 48, True, False, 9, lacks_early_commits=False)


@pytest.mark.parametrize(
    ("slots", "expected"),
    [
        ({}, {}),
        ({"early_index": 51}, {"lacks_early_commits": True}),
        ({"led_term": 0, "ready": 0}, {"is_leader": False, "is_ready": False}),
        ({"applied_index": 0, "early_index": 0}, {"revision": 0}),
        ({"confirmed_index": 0}, {"is_confirmed": False}),
        (
            {"trust": Trust.DOUBTED},
            {"is_doubted": True, "is_confirmed": False, "archivable_index": 0},
        ),
    ],
)
def test_the_standing_follows_the_other_actors(tmp_path, slots, expected):
    shm = make_shm(tmp_path, "archiver")
    for (actor, state), values in SLOTS.items():
        for name, value in values.items():
            shm.set(actor, getattr(state, name).cell, slots.get(name, value))
    archiver = Archiver(context(tmp_path, "archiver", {"backup_url": tmp_path.as_uri()}))

    with closing(archiver.links):
        assert archiver._standing() == LEADER._replace(**expected)
