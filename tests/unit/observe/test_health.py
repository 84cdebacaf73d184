"""The health model's rules at their edges. test_diagnosis.py tries them on real faults."""

from pathlib import Path
from typing import Any

import pytest

from tests.support.observe.figures import GIB, Figures
from trouped.observe.cluster.overview import combine
from trouped.observe.health.findings import Kind
from trouped.observe.health.model import judged

ROOT = Path(__file__).parents[3]


@pytest.fixture
def three() -> Figures:
    return Figures()


def test_healthy_cluster_has_no_finding(three: Figures) -> None:
    report = three.report()

    assert report["verdict"] == {"severity": "ok", "text": "Healthy: 3 members, no findings"}
    assert (report["findings"], report["serving"]) == ([], 3)


@pytest.mark.parametrize("kind", Kind, ids=lambda kind: kind.label)
def test_each_kind_is_documented_and_links_to_a_section_of_the_manual(kind: Kind) -> None:
    page, _, anchor = kind.manual.partition("#")
    lines = (ROOT / page).read_text().splitlines()
    headings = [line.lstrip("# ").lower() for line in lines if line.startswith("#")]

    assert anchor in [
        "".join(char for char in heading if char.isalnum() or char in " -").replace(" ", "-")
        for heading in headings
    ]
    assert f"`{kind.label}`" in (ROOT / "docs" / "observe" / "diagnosis.md").read_text()


def test_alarm_marks_every_member_and_is_reported_once(three: Figures) -> None:
    for name in three.of:
        three.vitals(name)["alarms"] = [{"member": "m2", "type": "NOSPACE"}]

    assert three.findings() == ["critical quota-exceeded m2"]
    assert [one["troubles"] for one in three.report()["members"]] == [["NOSPACE alarm"]] * 3


def test_alarm_that_only_a_lagging_member_still_has_is_ignored(three: Figures) -> None:
    three.vitals("m3")["alarms"] = [{"member": "m2", "type": "NOSPACE"}]
    three.of["m3"]["raft"]["applied_index"] = 4

    assert three.findings() == []


def test_member_with_a_frozen_applier_does_not_serve(three: Figures) -> None:
    three.actor("m1", "applier").update(state="frozen", process_state="T", oldest_seconds=3)

    assert three.findings() == ["critical actor-frozen m1"]
    assert three.report()["serving"] == 2


def test_applier_that_takes_no_messages_is_stuck_rather_than_slow(three: Figures) -> None:
    three.actor("m2", "applier").update(mailbox_depth=60, oldest_seconds=3, handled_per_second=9)
    assert three.findings() == ["warning actor-backlog m2"]

    three.actor("m2", "applier")["handled_per_second"] = 0
    assert three.findings() == ["critical actor-stuck m2"]


def test_frozen_gateway_is_critical_only_without_another(three: Figures) -> None:
    three.actor("m2", "gateway-0").update(state="frozen", process_state="T")
    assert three.findings() == ["warning actor-frozen m2"]

    three.actor("m2", "gateway-1").update(state="frozen", process_state="T")
    assert set(three.findings()) == {"critical actor-frozen m2"}


def test_start_of_a_sync_that_a_killed_raft_node_left_is_no_hung_disk(three: Figures) -> None:
    three.of["m2"]["raft"]["sync_seconds"] = 14
    three.actor("m2", "raft-node").update(state="starting", restarts=1, used=1)
    event = {"actor": "raft-node", "incarnation": 1, "ts": 99}
    three.of["m2"]["events"] = [event | {"event": "exited"}]
    assert three.findings() == ["warning actor-restarted m2"]

    three.of["m2"]["events"].insert(0, event | {"event": "stuck", "doing": "Flush", "seconds": 10})
    assert three.findings() == ["critical disk-hung m2"]
    assert three.report()["findings"][0]["cause"] == "m2's Raft log sync has taken 14.0 s"


@pytest.mark.parametrize(
    ("down_seconds", "used", "found"),
    [(4, 1, "warning actor-restarted m1"), (40, 0, "critical actor-stuck m1")],
)
def test_actor_that_hangs_in_its_restart_is_an_outage(
    down_seconds: int, used: int, found: str
) -> None:
    one = Figures(1)
    one.actor("m1", "applier").update(state="starting", restarts=1, used=used)
    one.of["m1"]["events"] = [{"actor": "applier", "event": "exited", "ts": 100 - down_seconds}]

    assert one.findings() == [found]


def test_kill_of_a_helper_for_lack_of_memory_is_reported_for_a_while(three: Figures) -> None:
    event = {"actor": "other", "event": "killed", "reason": "killed", "out_of_memory": True}
    three.of["m2"].update(time=129, events=[event | {"ts": 100}])
    assert three.findings() == ["warning out-of-memory m2"]

    three.of["m2"]["time"] = 131
    assert three.findings() == []


def test_lost_quorum_names_why_each_voter_is_missing(three: Figures) -> None:
    three.kill("m3")
    three.of["m2"]["raft"]["sync_seconds"] = 14
    three.lose_leader(1)

    first = three.report()["findings"][0]

    assert (first["kind"], first["severity"]) == ("no-quorum", "critical")
    assert "m2 (disk hangs) and m3 (unreachable)" in first["cause"]


def test_members_with_one_name_are_told_apart(three: Figures) -> None:
    three.names = dict.fromkeys(three.of, "default")
    three.kill("m3")

    assert three.findings() == ["warning member-unreachable default (m3)"]
    assert [one["severity"] for one in three.report()["members"]] == ["ok", "ok", "warning"]
    assert three.report()["serving"] == 2


def test_learner_does_not_count_towards_a_quorum(three: Figures) -> None:
    for name in three.of:
        three.vitals(name)["learners"] = ["m3"]
    three.kill("m2")
    three.lose_leader(1)

    assert three.findings()[0] == "critical no-quorum"


@pytest.mark.parametrize(
    ("seconds", "found"), [(3, "warning no-leader"), (4, "critical no-quorum")]
)
def test_election_is_critical_only_if_it_takes_too_long(
    three: Figures, seconds: float, found: str
) -> None:
    three.lose_leader(seconds)

    assert three.findings() == [found]


@pytest.mark.parametrize("state", [{"uptime_seconds": 5}, {"is_stopping": True}])
def test_member_in_transit_does_not_report_a_lost_quorum(
    three: Figures, state: dict[str, Any]
) -> None:
    three.kill("m2")
    three.kill("m3")
    three.lose_leader(5)
    three.vitals("m1").update(state)

    assert three.report()["verdict"]["severity"] == "warning"


def test_long_start_is_named_as_the_reason_for_no_leader() -> None:
    one = Figures(1)
    one.lose_leader(20)
    one.of["m1"]["raft"]["role"] = one.actor("m1", "raft-node")["state"] = "starting"

    assert one.report()["verdict"]["text"].endswith("because m1 is still starting")


def test_both_sides_of_a_partition_are_combined() -> None:
    alone, rest = Figures(), Figures()
    alone.kill("m1")
    alone.kill("m2")
    alone.lose_leader(8)
    rest.kill("m3")

    combined = judged(combine([alone.report(), rest.report()]))

    assert alone.findings()[0] == "critical no-quorum"
    assert alone.report()["verdict"]["text"].endswith("unless m3 itself is cut off")
    assert "against m1 and m2 too" in alone.report()["findings"][0]["remedy"]
    assert [(one["kind"], one["member"]) for one in combined["findings"]] == [
        ("member-isolated", "m3"),
    ]


def test_one_way_link_blames_the_member_whose_messages_are_lost(three: Figures) -> None:
    three.silence("m3", "m2", last_seen_seconds=0.1)
    three.silence("m2", "m3")

    assert three.findings() == ["warning link-one-way m3"]


def test_member_that_answers_pings_but_sends_no_figures_is_not_called_healthy(
    three: Figures,
) -> None:
    three.problems["m2"] = "no answer"

    assert three.findings() == ["info figures-missing m2"]


def test_clock_that_differs_from_the_majority_is_blamed(three: Figures) -> None:
    three.ahead_seconds = {"m2": 60.0, "m3": 60.4}

    assert three.findings() == ["warning clock-differs m1"]
    assert "60.0 s behind m2's" in three.report()["verdict"]["text"]


@pytest.mark.parametrize(
    ("share", "growth", "is_managed", "effect"),
    [
        (0.4, 1 << 20, False, None),
        (0.6, 1 << 10, False, None),
        (0.6, 1 << 20, True, None),
        (0.6, 1 << 20, False, "Writes will fail in about 13 min 39 s, at the last minute's rate"),
        (0.875, 0, True, "Writes will fail after another 256 MiB"),
    ],
)
def test_approach_of_the_quota_gives_the_time_left(
    share: float, growth: int, is_managed: bool, effect: str | None
) -> None:
    one = Figures(1)
    used = round(share * 2 * GIB)
    one.vitals("m1")["space"].update(in_use_bytes=used, growth_bytes_per_second=growth)
    one.vitals("m1")["flags"]["manage-space"] = is_managed

    assert [found["effect"] for found in one.report()["findings"]] == [effect] * bool(effect)


@pytest.mark.parametrize(
    ("code", "count", "found"),
    [
        ("Unavailable", 4, []),
        ("Unavailable", 5, ["warning requests-failing m2"]),
        ("NotFound", 49, []),
        ("PermissionDenied", 50, ["info requests-failing m2"]),
    ],
)
def test_errors_that_clients_cause_count_for_less(
    three: Figures, code: str, count: int, found: list[str]
) -> None:
    failed = {"method": "Put", "code": code, "count": count, "of": 100}
    three.vitals("m2")["requests"]["failed"] = [failed]

    assert three.findings() == found


@pytest.mark.parametrize(("method", "code"), [("Lock", "DeadlineExceeded"), ("Leader", "Unknown")])
def test_contended_lock_or_empty_election_is_no_failure(
    three: Figures, method: str, code: str
) -> None:
    failed = {"method": method, "code": code, "count": 90, "of": 100}
    three.vitals("m2")["requests"]["failed"] = [failed]

    assert three.findings() == []


@pytest.mark.parametrize("method", ["AuthStatus", "Alarm"])
@pytest.mark.parametrize(
    ("code", "found"), [("Canceled", []), ("Unavailable", ["critical requests-failing m2"])]
)
def test_probes_that_doctor_has_abandoned_are_no_outage(
    three: Figures, method: str, code: str, found: list[str]
) -> None:
    failed = {"method": method, "code": code, "count": 5, "of": 7}
    three.vitals("m2")["requests"]["failed"] = [failed]

    assert three.findings() == found


def test_client_with_the_longest_queue_at_all_members_is_named(three: Figures) -> None:
    three.vitals("m1")["queued"] = [{"client": "etl", "count": 300}]
    three.vitals("m2")["queued"] = [
        {"client": "app", "count": 400},
        {"client": "etl", "count": 200},
    ]

    assert three.findings() == ["info client-waits"]
    assert "etl has the longest queue, with 500 writes" in three.report()["findings"][0]["cause"]


def test_only_client_does_not_dominate(three: Figures) -> None:
    three.vitals("m2")["clients"] = [{"user": "", "address": "10.0.0.1", "per_second": 9000}]
    assert three.findings() == []

    three.vitals("m3")["clients"] = [{"user": "", "address": "10.0.0.2", "per_second": 10}]
    assert three.findings() == ["info client-dominates m2"]


def test_follow_flag_may_differ_once_the_copy_is_promoted(three: Figures) -> None:
    three.vitals("m2")["flags"]["follow"] = "set"
    assert three.findings() == []

    for name in three.of:
        three.vitals(name)["migration"] = {"is_loading": False, "problem": "", "is_final": False}
    assert three.findings() == ["warning flags-differ m2"]
