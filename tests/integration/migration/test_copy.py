"""What clients and operators see of a copy of a real etcd."""

import base64
import json
import time
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from tests.support.answers import LONG_REQUEST_TIMEOUT
from tests.support.certificates import Authority
from tests.support.cluster import Cluster
from tests.support.member.patched import patched_trouped
from tests.support.member.scrapes import families, scrape
from tests.support.migration.clusters import Target, etcd_cluster, etcdctl, fences, fill
from tests.support.migration.load import keep_alive
from tests.support.space import troupectl
from tests.support.watch.streams import Watches
from trouped.actors.gateway.dispatcher import DROPPED
from trouped.actors.gateway.migration.control import LAG_SECONDS, NO_MIRROR
from trouped.etcdpb import rpc_pb2 as pb
from trouped.etcdpb.lock_pb2 import LockRequest
from trouped.kv import errors
from trouped.kv.migration.state import FORCE_BUMP
from trouped.observe.member_view import ObserveError
from trouped.storage.read.reader import Reader
from trouped.supervisor.local.member import MemberError
from trouped.supervisor.local.ports import free_port

pytestmark = pytest.mark.e2e
SECRET = "correct-horse-battery"


def clients(*clusters):
    return [cluster.client(cluster.members[0]) for cluster in clusters]


def lease_ids(member):
    reader = Reader(member.data_dir / "member" / "db")
    with reader.view() as view:
        ids = view.lease_ids()
    reader.close()
    return ids


def test_reads_are_never_stale_and_a_forced_promotion_bumps_the_revision(tmp_path):
    with etcd_cluster(tmp_path) as source, Target(tmp_path, source) as target:
        theirs, ours = clients(source, target)
        member = target.members[0]
        ours.put(b"key", b"old")
        with target.frozen(member, "mirror"):
            revision = theirs.put(b"key", b"new")
            assert not ours.answer(pb.RangeRequest(key=b"key"), 0.3).ok
        assert ours.range(pb.RangeRequest(key=b"key")).kvs[0].value == b"new"
        ours.call(pb.CompactionRequest(revision=revision, physical=True), pb.CompactionResponse)
        assert "compacted" in str(ours.answer(pb.RangeRequest(key=b"key", revision=revision - 1)))
        assert "still answers" in target.follow("promote", "--force").stderr
        assert not fences(theirs)

        source.stop()
        assert not ours.answer(pb.PutRequest(key=b"key"), 0.3).ok
        assert ours.range(pb.RangeRequest(key=b"key", serializable=True)).count == 1
        with Watches(member.endpoint) as watches:
            stream = watches.stream()
            stream.watch(b"key", start_revision=revision + 1)

            assert target.report("promote", "--force")["final_revision"] == revision

            assert stream.next().compact_revision == revision + FORCE_BUMP
        assert ours.put(b"other", b"") == revision + FORCE_BUMP + 1


@pytest.mark.slow
def test_leases_run_on_the_clocks_of_the_source_until_the_promotion(tmp_path):
    with etcd_cluster(tmp_path) as source, Target(tmp_path, source) as target:
        theirs, ours = clients(source, target)
        member = target.members[0]
        for lease, ttl in ((1, 3), (2, 2), (3, 600)):
            ours.call(pb.LeaseGrantRequest(ID=lease, TTL=ttl), pb.LeaseGrantResponse)
        for lease in (1, 2):
            ours.call(pb.PutRequest(key=b"%d" % lease, lease=lease), pb.PutResponse)
        lock = LockRequest(name=b"/lock", lease=3).SerializeToString()
        assert ours.raw("/v3lockpb.Lock/Lock", lock).ok
        assert theirs.range(pb.RangeRequest(key=b"/lock/3")).count == 1
        until = time.monotonic() + 4

        def only_the_unrenewed_lease_is_gone():
            keep_alive(source.endpoints[0], 1)
            return time.monotonic() > until and sorted(lease_ids(member)) == [1, 3]

        target.wait_for(only_the_unrenewed_lease_is_gone, "the expiry")
        assert [ours.range(pb.RangeRequest(key=key)).count for key in (b"1", b"2")] == [1, 0]
        ours.call(pb.LeaseGrantRequest(ID=4, TTL=2), pb.LeaseGrantResponse)
        revision = ours.put(b"compacted", b"")
        theirs.call(pb.CompactionRequest(revision=revision), pb.CompactionResponse)
        old = pb.RangeRequest(key=b"1", revision=revision - 1)
        target.wait_for(lambda: not ours.answer(old).ok, "the compaction")

        target.report("promote")

        assert keep_alive(member.endpoint, 3) in (600, None)
        target.wait_for(lambda: lease_ids(member) == [3], "expiries after the promotion")


@pytest.mark.long
def test_clients_keep_their_own_rights_and_the_password_stays_secret(tmp_path):
    root, alice = f"--user=root:{SECRET}", "--user=alice:a"
    (tmp_path / "password").write_text(f"{SECRET}\n")
    flags = ["--follow-user=root", f"--follow-password-file={tmp_path}/password", "--bcrypt-cost=4"]
    flags += ["--log-level=debug"]
    with etcd_cluster(tmp_path, flags=["--bcrypt-cost=4"]) as source:
        for command in (f"user add root:{SECRET}", "user grant-role root root", "auth enable"):
            etcdctl(source, "role", "add", "root")
            assert "FAILED" not in etcdctl(source, *command.split())
        with Target(tmp_path, source, flags=flags) as target:
            member = target.members[0]
            for command in ("user add alice:a", "role add a", "user grant-role alice a"):
                assert "FAILED" not in etcdctl(target, root, *command.split())
            etcdctl(source, root, "role", "grant-permission", "a", "readwrite", "/a", "--prefix")

            assert etcdctl(target, alice, "put", "/a", "1") == "OK\n"
            assert etcdctl(target, alice, "get", "/a") == "/a\n1\n"
            assert "permission denied" in etcdctl(target, alice, "put", "/b", "1")
            assert "permission denied" in etcdctl(target, alice, "user", "add", "eve:e")
            assert "user name is empty" in etcdctl(target, "put", "/a", "2")
            assert "permission denied" in target.follow("promote", alice).stderr
            etcdctl(source, root, "role", "revoke-permission", "a", "/a", "--prefix")
            assert "permission denied" in etcdctl(target, alice, "get", "/a")

            def post(path, body, token=""):
                request = urllib.request.Request(
                    f"{member.url}/v3/{path}", json.dumps(body).encode()
                )
                if token:
                    request.add_header("Authorization", token)
                with urllib.request.urlopen(request, timeout=30) as response:
                    return json.load(response)

            token = post("auth/authenticate", {"name": "root", "password": SECRET})["token"]
            post("kv/put", {"key": "YQ=="}, token)
            shown = [troupectl("state", "mirror", "--data-dir", member.data_dir).stdout]
            basic = "Basic " + base64.b64encode(f"root:{SECRET}".encode()).decode()
            for path in ("/metrics", "/debug/vars", "/debug/actors", "/debug/actors/cluster.json"):
                request = urllib.request.Request(member.url + path, None, {"Authorization": basic})
                with urllib.request.urlopen(request, timeout=30) as response:
                    shown.append(response.read().decode())
            target.failpoint(member, "followAfterFence", "1*panic")
            shown.append(json.dumps(target.report("promote", root)))
            post("kv/put", {"key": "YQ=="}, token)
            assert etcdctl(target, alice, "user", "get", "alice") == "User: alice\nRoles: a\n"

            files = [path for path in member.folder.rglob("*") if path.is_file()]
            assert "FailpointPanicError" in member.log
            assert not [path for path in files if SECRET.encode() in path.read_bytes()]
            assert SECRET not in "".join(shown)


@pytest.mark.slow
def test_copy_restarts_after_a_crash_and_a_compaction_that_overtakes_it_is_reported(tmp_path):
    with etcd_cluster(tmp_path) as source:
        (theirs,) = clients(source)
        fill(theirs, 20_000)
        target = Target(tmp_path, source)
        (member,) = target.members
        with source.frozen(source.members[0]):
            target._assign_ports()
            target.spawn()
            (ours,) = clients(target)
            probe = pb.RangeRequest(key=b"x", serializable=True)
            target.wait_for(
                lambda: errors.MIGRATION_COPYING.text in str(ours.answer(probe)), "refusal"
            )
            target.failpoint(member, "afterCommit", 'sleep("100ms")')
        try:
            keys = member.data_dir / "member" / "db"
            size = lambda: sum(path.stat().st_size for path in keys.iterdir())  # noqa: E731
            target.wait_for(lambda: size() > 1 << 20, "a partial copy")
            member.kill()
            flags, member.flags = member.flags, []
            member.spawn()
            target.wait_for(lambda: ours.answer(pb.StatusRequest()).ok, "a start without the flag")
            assert http_status(member, "/debug/vars") == 503
            member.kill()
            member.flags = flags
            theirs.call(pb.DeleteRangeRequest(key=b"/filled/00000001"), pb.DeleteRangeResponse)
            theirs.call(pb.CompactionRequest(revision=theirs.put(b"a", b"")), pb.CompactionResponse)
            member.start()
            assert "equal" in target.follow("status").stdout

            member.kill()
            theirs.put(b"a", b"")
            theirs.call(pb.CompactionRequest(revision=theirs.put(b"a", b"")), pb.CompactionResponse)
            member.spawn()
            target.wait_for(lambda: "has compacted" in target.follow("status").stderr, "the report")
            assert not ours.answer(pb.RangeRequest(key=b"a"), 0.3).ok

            member.kill()
            member.flags = []
            member.spawn()
            target.wait_for(
                lambda: errors.MIGRATION_NO_FLAG.text in str(ours.answer(probe)), "refusal"
            )
        finally:
            target.stop()


def request_comparison(target, pool):
    """Start `follow status`, and return its future once it has asked for a comparison."""
    comparing = pool.submit(target.follow, "status")
    target.wait_for(
        lambda: target.report("status", "--compare=false")["comparisons_wanted"],
        "the request for a comparison",
    )
    return comparing


@pytest.mark.slow
@pytest.mark.alone  # etcd holds each put while it hashes, but fails it after 7 s
def test_frequent_compactions_of_the_source_do_not_prevent_a_comparison(tmp_path):
    with etcd_cluster(tmp_path) as source:
        (theirs,) = clients(source)
        fill(theirs, 800_000)  # hashing these takes several read transactions
        with Target(tmp_path, source) as target, ThreadPoolExecutor(1) as pool:
            # A compaction can stall etcd, which `status` rightly reports if it has not yet begun.
            with target.frozen(target.members[0], "mirror"):
                comparing = request_comparison(target, pool)
            while not comparing.done():
                revision = target.client(target.members[0]).put(b"key", b"")
                theirs.call(pb.CompactionRequest(revision=revision), pb.CompactionResponse)
                time.sleep(0.1)

            assert "HashKV:    equal" in comparing.result().stdout, comparing.result().stderr


@pytest.mark.slow
@pytest.mark.parametrize("recovers", [True, False])
def test_status_waits_out_a_short_stall_of_the_source_during_a_comparison(tmp_path, recovers):
    with (
        etcd_cluster(tmp_path) as source,
        Target(tmp_path, source) as target,
        ThreadPoolExecutor(1) as pool,
    ):
        with target.frozen(target.members[0], "mirror"):  # keeps the comparison pending
            comparing = request_comparison(target, pool)
            with source.frozen(source.members[0]):
                wait([comparing], timeout=LAG_SECONDS + 1 if recovers else 30)
        done = comparing.result()

        assert (done.returncode == 0) == recovers, done.stderr
        assert ("HashKV:    equal" if recovers else "the source's is not known") in done.stdout


@pytest.mark.slow
def test_lag_grows_while_the_source_is_down_and_ends_with_the_promotion(tmp_path):
    with etcd_cluster(tmp_path) as source, Target(tmp_path, source) as target:

        def metric(name, labels="{}"):
            return families(scrape(target.members[0]))[f"trouped_follow_{name}"].values[labels]

        with source.frozen(source.members[0]):
            target.wait_for(lambda: metric("lag_seconds") > 2, "lag")
        target.wait_for(lambda: metric("lag_seconds") < 1, "no lag")
        assert metric("phase", '{"phase": "following"}') == 1

        target.report("promote")
        target.wait_for(lambda: metric("phase", '{"phase": "promoted"}') == 1, "the phase")
        assert metric("lag_seconds") == 0


@pytest.mark.slow
def test_copy_neither_compacts_by_itself_nor_passes_faults_to_the_source(tmp_path):
    flags = ["--auto-compaction-retention=1s"]
    with etcd_cluster(tmp_path) as source, Target(tmp_path, source, flags=flags) as target:
        (theirs, ours), (member,) = clients(source, target), target.members
        first, _ = ours.put(b"key", b"old"), ours.put(b"key", b"new")
        with pytest.raises(ObserveError, match="follows a source"):
            member.faults.compact()
        time.sleep(2.5)  # nothing must happen, so there is no condition to wait for

        assert theirs.answer(pb.RangeRequest(key=b"key", revision=first)).ok
        assert "starting auto" not in member.log
        target.report("promote")
        target.wait_for(lambda: "starting auto" in member.log, "a compaction")


@pytest.mark.slow
def test_requests_that_wait_for_a_lost_source_block_neither_local_reads_nor_the_operator(tmp_path):
    limit = "from trouped.actors.gateway.migration import dispatcher as d\nd.IN_FLIGHT_MAX = 8\n"
    with etcd_cluster(tmp_path) as source:
        target = Target(tmp_path, source, flags=["--gateways=1", LONG_REQUEST_TIMEOUT])
        target.members[0].binary = patched_trouped(tmp_path / "patched", limit)
        with target:
            (ours,) = clients(target)
            source.members[0].kill()
            for _ in range(8):
                ours.begin(pb.RangeRequest(key=b"key"))
            target.wait_for(
                lambda: "too many" in ours.answer(pb.RangeRequest(key=b"key"), 0.2).text,
                "the limit",
            )

            assert ours.answer(pb.RangeRequest(key=b"key", serializable=True)).ok
            assert target.report("promote", "--force")["phase"] == "promoted"


@pytest.mark.slow
def test_abandoned_write_is_not_sent_when_the_source_returns(tmp_path):
    with etcd_cluster(tmp_path) as source, Target(tmp_path, source) as target:
        (ours,) = clients(target)
        source.members[0].kill()
        assert not ours.answer(pb.RangeRequest(key=b"key"), 0.5).ok  # the connection is gone now
        assert not ours.answer(pb.PutRequest(key=b"abandoned"), 0.5).ok
        source.members[0].start()

        target.wait_for(lambda: ours.answer(pb.PutRequest(key=b"later")).ok, "a write")
        assert not ours.range(pb.RangeRequest(key=b"abandoned")).kvs


def http_status(member, path, body=None):
    request = urllib.request.Request(member.url + path, body, {"Content-Type": "application/json"})
    try:
        with urllib.request.urlopen(request, timeout=30) as response:
            return response.status
    except urllib.error.HTTPError as error:
        with error:
            return error.code


@pytest.mark.slow
def test_administration_is_refused_until_the_copy_is_complete(tmp_path):
    with etcd_cluster(tmp_path) as source:
        target = Target(tmp_path, source, flags=["--enable-v2"])
        (member,), peer = target.members, f"http://127.0.0.1:{free_port()}"
        add = pb.MemberAddRequest(peerURLs=[peer], isLearner=True)
        alarm = pb.AlarmRequest(action="ACTIVATE", alarm="NOSPACE")
        try:
            with source.frozen(source.members[0]):
                target._assign_ports()
                target.spawn()
                (ours,) = clients(target)
                target.wait_for(lambda: ours.answer(pb.StatusRequest()).ok, "the gateway")
                for request in (add, alarm, pb.HashKVRequest(), pb.DefragmentRequest()):
                    assert errors.MIGRATION_COPYING.text in str(ours.answer(request))
                body = json.dumps({"peerURLs": [peer]}).encode()
                assert http_status(member, "/v2/members", body) == 500
                assert http_status(member, "/debug/vars") == 503
                assert "copying" in target.follow("status").stdout

            target.wait_for(lambda: ours.answer(pb.HashKVRequest()).ok, "the copy")
            assert http_status(member, "/debug/vars") == 200
            assert len(ours.call(pb.MemberListRequest(), pb.MemberListResponse).members) == 1
        finally:
            target.stop()


@pytest.mark.slow
def test_status_reports_a_leader_without_the_flag(tmp_path):
    with etcd_cluster(tmp_path) as source, Target(tmp_path, source, 3) as target:
        plain, other = target.followers()
        plain.kill()
        plain.flags = []
        plain.spawn()

        def move_leader(to):
            status = target.client(to).answer(pb.StatusRequest())
            if not status.ok:
                return False
            request = pb.MoveLeaderRequest(targetID=status.message.header.member_id)
            return any(target.client(one).answer(request).ok for one in target.members)

        def status(verb="status"):
            patience = ("--dial-timeout=30s", "--command-timeout=30s")
            return troupectl("follow", verb, f"--endpoints={other.endpoint}", *patience)

        target.wait_for(lambda: move_leader(plain), "the transfer")
        target.wait_for(lambda: NO_MIRROR in status().stderr, "the report")
        assert NO_MIRROR in status("promote").stderr
        lag = families(scrape(other))["trouped_follow_lag_seconds"]
        assert lag.values["{}"] > 2  # each of the two commands has waited that long
        target.wait_for(lambda: move_leader(other), "the transfer back")
        target.wait_for(lambda: "equal" in status().stdout, "the recovery")
        assert "Phase:     following" in status().stdout


@pytest.mark.slow
def test_responses_that_wait_for_the_copy_are_limited_in_bytes(tmp_path):
    # A restart of the mirror, or a timeout, would release the responses.
    flags = ["--stuck-detection=false", LONG_REQUEST_TIMEOUT]
    with etcd_cluster(tmp_path) as source, Target(tmp_path, source, flags=flags) as target:
        (ours,) = clients(target)
        ours.put(b"large", bytes(1 << 20))
        txn = pb.TxnRequest(success=[{"request_range": {"key": b"large"}}] * 3)
        txn.success.add().request_put.key = b"small"
        with target.frozen(target.members[0], "mirror"):
            pending = [ours.begin(txn, timeout=100) for _ in range(60)]
            target.wait_for(lambda: DROPPED in str(ours.answer(txn, 3)), "a dropped response")
        assert all((answer := wait()).ok or DROPPED in str(answer) for wait in pending)
        target.wait_for(lambda: ours.answer(txn).ok, "a large response")


@pytest.mark.slow
def test_source_with_a_nospace_alarm_is_not_fenced(tmp_path):
    with etcd_cluster(tmp_path) as source, Target(tmp_path, source) as target:
        (theirs,) = clients(source)
        alarm = pb.AlarmRequest(action="ACTIVATE", memberID=7, alarm="NOSPACE")
        theirs.call(alarm, pb.AlarmResponse)
        assert "NOSPACE" in target.follow("promote").stderr
        assert fences(theirs) == [7]
        alarm.action = pb.AlarmRequest.DEACTIVATE
        theirs.call(alarm, pb.AlarmResponse)
        assert target.report("promote")["phase"] == "promoted"


@pytest.mark.slow
def test_cluster_with_data_of_its_own_copies_nothing(tmp_path):
    with Cluster(tmp_path / "own", 1) as cluster:
        (member,) = cluster.members
        cluster.client(member).put(b"key", b"")
        assert "mirror" not in member.actors()
        done = troupectl("follow", "status", f"--endpoints={member.endpoint}")
        assert "runs with --follow" in done.stderr
        member.terminate()
        member.flags.append(f"--follow={member.endpoint}")

        with pytest.raises(MemberError, match="--follow needs a new cluster"):
            member.start()


@pytest.mark.long
@pytest.mark.parametrize("kind", ["etcd", "trouped"])
def test_anonymous_client_never_gets_the_rights_of_the_migrations_certificate(tmp_path, kind):
    authority = Authority(tmp_path / "pki")
    root, server = authority.issue("root"), authority.issue("server")
    source = etcd_cluster(tmp_path) if kind == "etcd" else Cluster(tmp_path / "source", 1)
    (member,) = source.members
    member.client_port, secure = free_port(), f"https://127.0.0.1:{free_port()}"
    member.flags += [f"--listen-client-urls={member.url},{secure}", "--client-cert-auth"]
    member.flags += [f"--cert-file={server.cert}", f"--key-file={server.key}"]
    member.flags += [f"--trusted-ca-file={authority.path}"]
    flags = [f"--follow={secure}", f"--follow-cacert={authority.path}"]
    flags += [f"--follow-cert={root.cert}", f"--follow-key={root.key}"]
    with source, Target(tmp_path, source, flags=flags) as target:
        (ours,) = clients(target)
        ours.put(b"key", b"public")
        with target.frozen(target.members[0], "mirror"):
            for command in ("role add root", "user add root:r", "user grant-role root root"):
                etcdctl(source, *command.split())
            etcdctl(source, "auth", "enable")
            assert not ours.answer(pb.PutRequest(key=b"key"), 0.5).ok
            assert not ours.answer(pb.RangeRequest(key=b"key"), 0.5).ok

        assert "user name is empty" in str(ours.answer(pb.PutRequest(key=b"key")))
        assert etcdctl(target, "--user=root:r", "get", "key") == "key\npublic\n"


def test_a_backlog_is_replayed_from_fragments_that_split_revisions(tmp_path):
    patch = (
        "import trouped.policy.memory as memory\n"
        "memory.watch_response_capacity = lambda *_: 2 << 20\n"
        "import trouped.actors.mirror.copier as copier\n"
        "rows_of = copier.rows_of\n"
        "def checked(events, *more):\n"
        "    assert sum(len(event.kv.value) for event in events) <= 2 << 20\n"
        "    return rows_of(events, *more)\n"
        "copier.rows_of = checked\n"
    )
    everything = pb.RangeRequest(key=b"\0", range_end=b"\0")
    with etcd_cluster(tmp_path) as source:
        target = Target(tmp_path, source)
        member = target.members[0]
        member.binary = patched_trouped(tmp_path / "patched", patch)
        with target:
            theirs, ours = clients(source, target)
            member.terminate()
            for number in range(6):
                request = pb.TxnRequest()
                for part in range(7):
                    put = request.success.add().request_put
                    put.key, put.value = b"%d/%d" % (number, part), bytes(200_000)
                theirs.call(request, pb.TxnResponse)
            theirs.call(pb.DeleteRangeRequest(key=b"0", range_end=b"1"), pb.DeleteRangeResponse)
            member.start()

            target.wait_for(lambda: ours.answer(everything).ok, "the replay")
            assert ours.range(everything).kvs == theirs.range(everything).kvs
            hashes = (one.call(pb.HashKVRequest(), pb.HashKVResponse) for one in (ours, theirs))
            assert len({each.hash for each in hashes}) == 1
