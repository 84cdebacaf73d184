"""Publishing the member and becoming ready, tested against a fake database."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import msgpack
import pytest

from tests.support.actors.gateway_parts import make_proposals
from trouped.actors.gateway.publish import AGREEMENT_SECONDS, Publisher
from trouped.kv.batch import Op, decode_batch
from trouped.kv.cluster import Member
from trouped.kv.errors import TIMEOUT
from trouped.kv.version import (
    CLUSTER_VERSION,
    MIN_CLUSTER_VERSION,
    REPLICA_RELEASE,
    VERSION,
    packed,
)

MEMBER_ID = 7
URLS = ("http://127.0.0.1:2379",)


class Database:
    """A fake database with members and a cluster version."""

    def __init__(self) -> None:
        self.name = ""
        self.version: str | None = CLUSTER_VERSION
        self.alone = False
        self.is_learner = self.is_replica = False

    @contextmanager
    def view(self) -> Iterator[Database]:
        yield self

    def members(self) -> list[Member]:
        urls = URLS if self.name else ()
        others = [] if self.alone else [Member(3, "other", (), ())]
        return [*others, Member(MEMBER_ID, self.name, (), urls, self.is_learner, self.is_replica)]

    def cluster_version(self) -> str | None:
        return self.version


class Harness:
    """A Publisher with fake collaborators."""

    def __init__(self, *, read_replica: bool = False) -> None:
        self.database = Database()
        self.sent: list[Any] = []
        self.proposals = make_proposals(
            1, self._send, lambda answer, r, b: answer.answered(r, b), timeout=7.0
        )
        self.proposals.open = True
        self.readied = 0
        self.lowest_version = 0
        self.now = 0.0
        self.publisher = Publisher(
            self.proposals,
            self.database,  # type: ignore[arg-type]
            member_id=MEMBER_ID,
            name="m1",
            client_urls=URLS,
            ready=self._ready,
            lowest_version=lambda: self.lowest_version,
            read_replica=read_replica,
            clock=lambda: self.now,
        )

    def _send(self, message: Any) -> bool:
        self.sent.append(decode_batch(message.batch))
        return True

    def _ready(self) -> None:
        self.readied += 1

    def apply(self) -> None:
        """Apply the last proposal."""
        batch = self.sent[-1]
        for request in batch.requests:
            self.database.name = msgpack.unpackb(request)[1]
        self.proposals.applied(batch.first_id, [5] * len(batch.requests))


@pytest.fixture
def harness() -> Harness:
    return Harness()


def test_what_is_missing_is_proposed_and_readiness_follows_once_it_is_applied(
    harness: Harness,
) -> None:
    harness.publisher.start(publish=True)
    harness.proposals.flush(0.0)
    early = harness.publisher.done

    harness.apply()

    assert not early
    assert list(harness.sent[0].ops) == [Op.MEMBER_ATTRIBUTES]
    assert harness.publisher.done
    assert harness.readied == 1


def test_a_single_member_waits_for_the_version_that_it_decides_itself(harness: Harness) -> None:
    harness.database.alone, harness.database.version = True, None
    harness.publisher.start(publish=True)
    harness.proposals.flush(0.0)
    harness.apply()
    early = harness.publisher.done

    harness.database.version = CLUSTER_VERSION
    harness.publisher.start(publish=True)

    assert not early
    assert harness.readied == 1


def test_a_silent_member_does_not_hold_up_the_readiness_of_others(harness: Harness) -> None:
    harness.database.version = None
    harness.publisher.start(publish=True)
    harness.proposals.flush(0.0)

    harness.apply()

    assert harness.publisher.done


def test_a_restarted_member_has_nothing_to_publish(harness: Harness) -> None:
    harness.database.name, harness.database.version = "m1", CLUSTER_VERSION

    harness.publisher.start(publish=True)
    harness.publisher.start(publish=True)

    assert harness.readied == 1
    assert len(harness.proposals) == 0


def test_what_is_known_is_what_the_member_would_publish(harness: Harness) -> None:
    """After a restart with another name or other client URLs, the member is not known."""
    before = harness.publisher.is_known()
    harness.database.name = "before"
    renamed = harness.publisher.is_known()
    harness.database.name = "m1"

    assert not before
    assert not renamed
    assert harness.publisher.is_known()


def test_other_gateways_wait_and_do_not_propose(harness: Harness) -> None:
    harness.publisher.start(publish=False)
    early = harness.publisher.done
    harness.database.name, harness.database.version = "m1", CLUSTER_VERSION

    harness.publisher.start(publish=False)

    assert not early
    assert harness.publisher.done
    assert len(harness.proposals) == 0


def test_nothing_is_proposed_while_a_proposal_is_in_flight(harness: Harness) -> None:
    harness.publisher.start(publish=True)
    harness.publisher.start(publish=True)

    assert len(harness.proposals) == 1


def test_without_a_leader_proposals_do_not_pile_up(harness: Harness) -> None:
    harness.publisher.start(publish=True)
    harness.proposals.flush(0.0)

    for tick in range(200):
        harness.proposals.check_overdue(7.0 + tick / 20)

    piled_up = len(harness.proposals)
    harness.publisher.start(publish=True)

    assert piled_up == 1  # the batch that may still be applied, and nothing else
    assert len(harness.proposals) == 2  # the next `start` tries again


def test_a_refused_proposal_is_repeated_at_the_next_start_and_not_at_once(harness: Harness) -> None:
    harness.publisher.start(publish=True)
    harness.proposals.flush(0.0)

    harness.proposals.applied(1, [-TIMEOUT.number])
    at_once = len(harness.proposals)
    harness.publisher.start(publish=True)

    assert at_once == 0
    assert len(harness.proposals) == 1


@pytest.mark.parametrize("recorded", [True, False])
def test_readiness_waits_a_while_for_the_leader_to_record_the_version(
    harness: Harness, *, recorded: bool
) -> None:
    harness.database.name, harness.lowest_version = "m1", packed(VERSION)
    harness.database.version = MIN_CLUSTER_VERSION
    harness.publisher.start(publish=True)
    assert not harness.publisher.done

    if recorded:
        harness.database.version = CLUSTER_VERSION
    else:
        harness.now = AGREEMENT_SECONDS
    harness.publisher.start(publish=True)

    assert harness.publisher.done


def proposed(harness: Harness) -> list[Any]:
    """Return the fields after the client URLs, for each request that has been proposed."""
    harness.proposals.flush(0.0)
    return [msgpack.unpackb(request)[3:] for batch in harness.sent for request in batch.requests]


@pytest.mark.parametrize(
    ("has_flag", "is_learner", "is_replica", "fields"),
    [
        pytest.param(True, True, False, [[REPLICA_RELEASE, True]], id="added to a learner"),
        pytest.param(False, True, True, [[REPLICA_RELEASE, False]], id="dropped from a replica"),
        pytest.param(True, True, True, [], id="kept on a replica"),
        pytest.param(True, False, False, [], id="added to a voter"),
    ],
)
def test_a_restarted_learner_publishes_whether_it_has_the_replica_flag(
    fields: list[Any], *, has_flag: bool, is_learner: bool, is_replica: bool
) -> None:
    harness = Harness(read_replica=has_flag)
    database = harness.database
    database.name = "m1"
    database.is_learner, database.is_replica = is_learner, is_replica

    harness.publisher.start(publish=True)

    assert proposed(harness) == fields
    assert harness.publisher.is_known() == harness.publisher.done == (not fields)
