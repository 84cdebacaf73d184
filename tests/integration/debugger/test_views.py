"""Views show suspensions, Raft messages, clients' calls and shared slots."""

import os
import select
import subprocess
import sys
from pathlib import Path
from urllib.request import urlopen

import pytest

from tests.support.observe.cluster import overview_when, writing
from tests.support.supervisor.toys import eventually
from trouped.etcdpb import rpc_pb2 as pb
from trouped.observe.explain import explain
from trouped.observe.peek import peek
from trouped.observe.tap import TapReader

pytestmark = pytest.mark.e2e


@pytest.mark.slow
def test_every_view_calls_a_suspended_actor_suspended(leader, follower, troupectl):
    follower.faults.suspend("applier", 600)
    follower.debugger.wait_suspended("applier")

    for command in ("tree", "top --once", "peek applier"):
        printed = troupectl(*command.split(), f"--data-dir={follower.data_dir}")
        assert "applier suspended" in " ".join(printed.split()), command
    with urlopen(f"{follower.url}/metrics", timeout=60) as page:
        assert 'trouped_actor_suspended{actor="applier"} 1' in page.read().decode()
    overview_when(leader, lambda found: "actor-suspended" in str(found["findings"]), "diagnosed")


def test_the_raft_nodes_mailbox_has_its_peers_messages(three, leader, follower, troupectl):
    follower.faults.suspend("raft-node", 60)
    follower.debugger.wait_suspended("raft-node")
    three.client(leader).put(b"/seen", b"")

    def appends():
        waiting = follower.debugger.peek("raft-node")
        return [one for one in waiting if one.get("summary", "").endswith("put /seen")]

    eventually(appends, "the entry waits")
    found = appends()[0]
    assert (found["sender"], found["type"], found["age_seconds"]) == (leader.name, "MsgApp", None)
    assert found["fields"]["term"] == leader.view.raft("term")
    assert peek(follower.view, "raft-node")["waiting"][leader.name] > 0
    recorded = troupectl("recorder", "raft-node", f"--data-dir={leader.data_dir}").splitlines()
    assert {"unknown" in line for line in recorded if "MsgAppResp (term" in line} == {True}


def test_a_raft_node_that_hangs_reports_its_message_and_unread_bytes(three, leader, follower):
    hang = follower.faults.hang("raft-node", 60, prefix="/hangs")
    three.client(leader).put(b"/hangs", b"")
    eventually(lambda: hang.hits > 0, "it hangs")

    three.client(leader).put(b"/unread", bytes(5000))

    def unread():
        return peek(follower.view, "raft-node")["unread_bytes"].get(leader.name, 0)

    eventually(lambda: unread() > 5000, "the entry is unread")
    assert [one["type"] for one in peek(follower.view, "raft-node")["handling"]] == ["MsgApp"]


def test_calls_are_a_gateways_input(three, leader):
    view = leader.view
    before = view.sample("gateway-0")

    for _ in range(200):
        three.client(leader).get(b"key", serializable=True)

    def is_published():  # a sample may fall between the updates of two counters
        after = view.sample("gateway-0")
        calls = after.call.since(before.call).count
        return min(after.reads - before.reads, after.handled - before.handled, calls) >= 200

    eventually(is_published, "they are published")


@pytest.mark.slow
def test_explain_shows_the_time_that_a_call_spends_in_its_gateway(three, leader):
    client = three.client(leader)
    for batch in range(40):
        puts = [{"request_put": {"key": b"/many/%d/%d" % (batch, n)}} for n in range(128)]
        client.call(pb.TxnRequest(success=puts), pb.TxnResponse)
    order = {"sort_target": "MOD", "sort_order": "DESCEND", "serializable": True}

    client.range(pb.RangeRequest(key=b"/many/", range_end=b"/many0", **order))
    with leader.faults.delay_calls("Range", ms=400, count=1):
        client.get(b"key", serializable=True)

    def verdicts():
        return " ".join(one["verdict"] for one in explain(leader.view, limit=1000)["slowest"])

    eventually(lambda: "in gateway-0, reading the database" in verdicts(), "the scan is shown")
    eventually(lambda: "in gateway-0, waiting for its turn" in verdicts(), "the delay is shown")


def test_a_tap_shows_raft_messages_with_the_fields_of_relayed_ones(leader):
    seen = []
    with TapReader(leader.view, "raft-node", types=["MsgHeartbeatResp"]) as tap:
        eventually(lambda: seen.extend(tap.read()[0]) or bool(seen), "a follower answers")

    assert seen[0]["fields"].keys() >= {"senders", "lanes", "payloads"}
    assert seen[0]["wait_ns"] >= 0


def test_a_tap_shows_the_slots_that_its_actor_reads(leader):
    seen = []
    with TapReader(leader.view, "lessor", slots=True, peers=["applier"]) as tap, writing(leader):
        eventually(lambda: seen.extend(tap.read()[0]) or bool(seen), "a slot changes")

    assert {(one["direction"], one["fields"]["slot"]) for one in seen} == {
        ("slot", "applied_index")
    }
    assert seen[0]["fields"]["new"] > seen[0]["fields"]["old"]


@pytest.mark.long
@pytest.mark.parametrize("is_remote", [False, True])
def test_the_keys_of_top_open_an_actor(three, is_remote):
    member = three.members[0]
    place = f"--endpoints={member.url}" if is_remote else f"--data-dir={member.data_dir}"
    command = [Path(sys.executable).with_name("troupectl"), "top", place]
    environ = os.environ | {"TERM": "xterm", "NO_COLOR": "1", "COLUMNS": "120", "LINES": "60"}
    controller, terminal = os.openpty()

    def press(keys, awaited):
        screen = bytearray()

        def is_shown():
            if select.select([controller], [], [], 0.1)[0]:
                screen.extend(os.read(controller, 1 << 16))
            return all(text in screen for text in awaited)

        os.write(controller, keys)
        eventually(is_shown, f"{awaited} is shown")

    with subprocess.Popen(command, stdin=terminal, stdout=terminal, env=environ) as top:
        try:
            press(b"", [b"Enter: open"])
            press(b"\x1b[B\x1b[B\x1b[B\x1b[A\n", [b"in the mailbox:", b"applier  Esc: back"])
            press(b"\x1b", [b"applier  Enter: open", b"snapshotter"])
        finally:
            top.kill()
            os.close(controller)
            os.close(terminal)
