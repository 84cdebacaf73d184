"""What a founder does with a member list that arrives after it has decided to found."""

from itertools import count
from types import SimpleNamespace

import pytest

from trouped.kv.cluster import Member
from trouped.kv.identity import cluster_id
from trouped.policy.join.joiner import Found, Founding, Joiner
from trouped.policy.join.recognition import JoinFlags
from trouped.supervisor.bootstrap.managed import LINGER_SECONDS, _run_rounds

FLAGS = JoinFlags("m1", ("u1",), {"m1": ["u1"]}, "token")
CLUSTER_ID = cluster_id(FLAGS.initial_ids().values())
ITSELF = Member(1, "m1", ("u1",), ("c1",))


class AskedError(Exception):
    """The joiner has asked a member of the list."""


class Channel:
    """Delivers a member list only while the founder lingers."""

    older_member = 0
    last_error = ""

    def __init__(self, joiner, members):
        self._joiner, self._members = joiner, members

    def listen(self, seconds):
        if seconds == LINGER_SECONDS:
            self._joiner.hear_of(CLUSTER_ID, self._members)

    def ask(self):
        if self._joiner.contacts:
            raise AskedError


def run(*members):
    options = {"new_id": count(100).__next__, "election_seconds": 0.0, "now": 0.0}
    joiner = Joiner(FLAGS, Founding(CLUSTER_ID, {"m1": 1}), **options)
    sink = SimpleNamespace(log=lambda *_, **__: None)
    return _run_rounds(joiner, Channel(joiner, members), sink)


def test_list_of_only_the_initial_members_does_not_stop_the_founding():
    assert run(ITSELF) == Found()


def test_list_with_a_later_member_makes_the_founder_join_instead():
    with pytest.raises(AskedError):
        run(ITSELF, Member(2, "m2", ("u2",), ("c2",)))
