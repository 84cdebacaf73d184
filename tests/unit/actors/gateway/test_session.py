"""When a gateway proposes to open its session."""

from contextlib import nullcontext
from types import SimpleNamespace

import msgpack
import pytest

from tests.support.actors.shm import make_shm, set_peer
from trouped.actors.gateway.session import OPENING_SECONDS, Session
from trouped.actors.metrics.layout import PeerMetric

LEADER = 7


class Harness:
    """A Session whose opening is never applied."""

    def __init__(self, folder, recipients=()):
        self.shm, self.now, self.proposed = make_shm(folder), 0.0, []
        self.view = SimpleNamespace(applied_index=0, session_open=lambda _: False)
        context = SimpleNamespace(config=SimpleNamespace(backup_recipients=recipients))
        links = SimpleNamespace(is_open=lambda _: True)
        resources = SimpleNamespace(
            actor=SimpleNamespace(shm=self.shm, links=links, context=context),
            status=SimpleNamespace(leader=LEADER, member_id=3),
            session_id=1,
            slot=0,
        )
        local = SimpleNamespace(
            reader=SimpleNamespace(view=lambda: nullcontext(self.view)),
            proposals=SimpleNamespace(open=False, stopped=False, open_session=self.proposed.append),
            reads=None,
        )
        self.session = Session(resources, local, lambda: None)

    def proposes(self, *, own_index, leader_index):
        set_peer(self.shm, 0, {PeerMetric.ID: LEADER, PeerMetric.APPLIED_INDEX: leader_index})
        self.view.applied_index = own_index
        self.now += OPENING_SECONDS
        self.proposed.clear()
        self.session.try_open(self.now)
        return bool(self.proposed)


@pytest.fixture
def harness(tmp_path):
    return Harness(tmp_path)


def test_opening_is_repeated_only_after_catching_up_with_the_last_attempt(harness):
    assert harness.proposes(own_index=10, leader_index=100)
    assert not harness.proposes(own_index=99, leader_index=150)
    assert harness.proposes(own_index=100, leader_index=200)


def test_opening_is_repeated_if_the_leaders_index_is_unknown(harness):
    assert harness.proposes(own_index=10, leader_index=100)
    assert harness.proposes(own_index=10, leader_index=0)


@pytest.mark.parametrize(("recipients", "lengths"), [((), []), (("age1key",), [32])])
def test_opening_has_a_secret_only_for_an_encrypted_backup(tmp_path, recipients, lengths):
    harness = Harness(tmp_path, recipients)
    assert harness.proposes(own_index=0, leader_index=0)

    member_id, slot, *secrets = msgpack.unpackb(harness.proposed[0])

    assert (member_id, slot, [len(bytes.fromhex(one)) for one in secrets]) == (3, 0, lengths)
