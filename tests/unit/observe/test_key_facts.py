"""What `troupectl explain KEY` concludes from the gateways' and appliers' memory, and what not."""

from types import SimpleNamespace
from typing import Any

import pytest

from trouped.actors.applier.ended_leases import LOG_BURST, EndedLeases
from trouped.actors.gateway.kv import recent_renewals
from trouped.actors.gateway.kv.recent_renewals import RecentRenewals
from trouped.actors.gateway.kv.recent_writes import RecentWrites
from trouped.actors.gateway.timeouts import Timeouts
from trouped.environment import env
from trouped.kv.batch import Op
from trouped.kv.lease_ops import ENDED_MAX, EndedLease, LeaseEvent
from trouped.observe.cluster.members import MemberAnswer
from trouped.observe.keys.facts import explain, parse_lease
from trouped.policy.renewals import Renewal

LEASE, REVISION = 7, 9


class Site:
    """One member's memory on a virtual clock. Its key `k` had LEASE, and is gone since REVISION."""

    def __init__(self) -> None:
        self.now = 100.0
        self.lines: list[dict[str, Any]] = []
        self.has_key = True
        self.peers: list[MemberAnswer] = []
        self.ends = EndedLeases(SimpleNamespace(info=lambda _, **line: self.lines.append(line)))
        self.writes = RecentWrites(self.now)
        self.writes.started_revision = 1
        self.renewals = RecentRenewals(lambda _: "web\x1b", lambda: self.now)
        self.status = SimpleNamespace(leader=1)
        self.timeouts = Timeouts(self.status, 1.0)
        self.call = SimpleNamespace(peer="10.0.0.7:1", context=None)

    def renew(self, at: float, lease: int = LEASE) -> None:
        self.now = at
        self.renewals.asked(self.call, Renewal(lease, at))
        self.renewals.renewed(self.call, Renewal(lease, at, answered_at=at))

    def set_leader(self, at: float, leader: int) -> None:
        self.now, self.status.leader = at, leader
        self.timeouts.check_leader(at)

    def expire(self, at: float, lease: int = LEASE, revision: int = REVISION) -> None:
        self.now = at
        ended = EndedLease(lease, 1, 10, has_expired=True, keys=1, revision=revision)
        self.ends.add([ended], [(LeaseEvent.REVOKED, lease, 0, 1)], revision)

    def ask(self, query: str, arguments: dict[str, Any], only: Any, _: float) -> list[MemberAnswer]:
        if query == "key-history":
            key = {"name": "k", "hex": "6b", "exists": False, "revision": REVISION, "lease": LEASE}
            key |= {"last_removal": None, "revisions": [REVISION], "leased_removals": [REVISION]}
            key |= {"earlier": 0, "is_cut": False}
            found = {"applied_index": 1, "revision": REVISION, "compact_revision": 0}
            found |= {"key": key if self.has_key else None, "lock": None, "below": None}
            found |= {"leases": [], "deleted": []}
            return [MemberAnswer("1", "m1", found), *self.peers]
        leases, periods = arguments["leases"], self.timeouts.leaderless_periods(self.now)
        gateway = {
            **self.writes.report(arguments["revisions"], leases, self.now),
            "renewals": self.renewals.report(leases),
            "watcher_count": 0,
            "watchers": [],
            "stalls": [
                {"first_age": self.now - a, "age": self.now - b} for a, b in self.timeouts.stalls(0)
            ],
            "leaderless": [{"first_age": self.now - a, "age": self.now - b} for a, b in periods],
        }
        found = {
            "gateway-0": gateway,
            "applier": self.ends.report(leases, arguments["revisions"], 1 << 40),
        }
        return [MemberAnswer("1", "m1", found)]

    def explained(self, lease: int = 0) -> dict[str, str]:
        return {line["label"]: line["text"] for line in explain(self, b"k", lease)["lines"]}


@pytest.fixture
def site(monkeypatch: pytest.MonkeyPatch) -> Site:
    made = Site()
    monkeypatch.setattr(env, "monotonic", lambda: made.now)
    return made


def test_expiry_during_a_loss_of_the_leader(site: Site) -> None:
    site.renew(110)
    site.set_leader(111, 0)
    site.renewals.asked(site.call, Renewal(LEASE, site.now))
    site.set_leader(115, 2)
    site.expire(126)

    lines = site.explained()

    assert lines["Last renewal"] == r"16.0 s ago, by user web\x1b at 10.0.0.7:1 through m1"
    assert lines["Client"] == "it was still connected at the expiry"
    assert lines["Keep-alive"].endswith("but no leader has confirmed it")
    assert lines["Leader"] == "it was lost or changed before the expiry; without one: m1 for 4.0 s"


@pytest.mark.parametrize(("at", "is_shown"), [(105, False), (115, True), (125, False)])
def test_change_of_leader_is_shown_if_it_came_while_the_lease_ran_out(
    site: Site, at: float, *, is_shown: bool
) -> None:
    site.set_leader(100, 1)
    site.set_leader(at, 2)
    site.renew(110)
    site.expire(120)
    site.now = 130

    assert ("lost or changed" in site.explained()["Leader"]) == is_shown


def test_a_lease_whose_id_is_also_a_key_is_pointed_out(site: Site) -> None:
    site.expire(120)
    assert "Note" not in site.explained(LEASE + 1)
    assert site.explained(LEASE)["Note"].endswith("ask for it as 0000000000000007")

    site.has_key = False
    assert "Note" not in site.explained(LEASE)


def test_an_unknown_id_is_said_to_be_hexadecimal(site: Site) -> None:
    site.has_key = False

    line = site.explained(parse_lease("1234"))["Lease"]

    assert line.startswith("none has the hexadecimal ID 0000000000001234;")


def test_keep_alive_that_came_too_late(site: Site) -> None:
    site.renew(110)
    site.expire(120)
    site.now = 123
    site.renewals.asked(site.call, Renewal(LEASE, site.now))

    assert site.explained()["Keep-alive"].startswith("one came 3.0 s after the lease had ended")


@pytest.mark.parametrize(("stall_began", "is_stall"), [(111, True), (121, False)])
def test_stall_before_the_expiry_is_not_blamed_on_the_client(
    site: Site, stall_began: int, *, is_stall: bool
) -> None:
    site.renew(110)
    site.expire(120)
    for second in (*range(110, stall_began + 1), 125):
        site.set_leader(second, 1)
    site.renewals.asked(site.call, Renewal(LEASE, site.now))

    lines = site.explained()

    assert lines.get("Stall", "").startswith("gateway-0 of m1 stalled for about 14.0 s") == is_stall
    assert ("after the lease had ended" in lines["Keep-alive"]) != is_stall


@pytest.mark.parametrize(
    ("started", "reason"),
    [
        (None, "a gateway of m1 is starting"),
        (REVISION, f"a gateway of m1 has started since, at revision {REVISION}"),
        (1, "it came through a member that has been removed, or from a migration's source"),
    ],
)
def test_unattributed_write_is_counted_with_its_reason(
    site: Site, started: int | None, reason: str
) -> None:
    site.writes.started_revision = started

    assert site.explained()["Unattributed"] == f"1 write, whose client is not known: {reason}"


def test_expiry_is_no_unattributed_write(site: Site) -> None:
    site.expire(120)

    assert "Unattributed" not in site.explained()


def test_revocation_is_attributed_after_its_lease_is_forgotten(site: Site) -> None:
    site.writes.add(Op.LEASE_REVOKE, b"", "10.0.0.9:1", REVISION, REVISION - 1, site.now)

    lines = site.explained()

    assert lines["Removed by"] == "the revocation of its lease"
    assert lines["Revoked"].endswith("10.0.0.9:1 through m1")


def test_renewal_of_a_later_lease_with_the_same_id_is_not_shown(site: Site) -> None:
    site.expire(120)
    site.renew(130)

    assert site.explained()["Last renewal"].startswith("not known: ")


def test_silent_member_may_have_had_a_later_renewal(site: Site) -> None:
    site.peers = [MemberAnswer("2", "m2", None, "no answer")]
    site.renew(110)
    site.expire(120)

    lines = site.explained()

    assert lines["Last renewal"].endswith("not known: m2 has not answered (no answer)")
    assert "not known" in lines["Leader"]


def test_memory_is_bounded_and_says_what_it_has_forgotten(site: Site) -> None:
    for other in range(recent_renewals.LEASES_MAX + 1):
        site.renew(110, LEASE + other)
    for other in range(ENDED_MAX + 1):
        site.expire(120, LEASE + other, REVISION + other)

    lines = site.explained()

    assert lines["Removed by"].startswith("not known whether a delete or the end of its lease")
    assert lines["Last renewal"] == "not known: m1 has forgotten renewals older than 10.0 s"


def test_delete_is_inferred_only_if_no_end_of_a_lease_can_be_missing(site: Site) -> None:
    assert site.explained()["Removed by"] == "a delete request"

    site.ends.add([], [(LeaseEvent.REVOKED, LEASE, 0, 1)], REVISION)  # as a migration's copy does

    assert site.explained()["Removed by"].startswith("not known")


def test_log_of_expiries_has_a_rate_limit(site: Site) -> None:
    for lease in range(100):
        site.expire(120, lease)
    site.expire(140)

    assert [line["suppressed"] for line in site.lines] == [0] * LOG_BURST + [100 - LOG_BURST]


@pytest.mark.parametrize(
    ("text", "lease"),
    [("00ab", 0xAB), ("-5", -5), (str(1 << 62), 1 << 62), ("f" * 16, 0), ("0x1", 0), ("a\n", 0)],
)
def test_lease_ids(text: str, lease: int) -> None:
    assert parse_lease(text) == lease
