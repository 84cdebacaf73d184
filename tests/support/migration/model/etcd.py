"""The part of etcd's API that a copy uses, over the real state machine."""

import asyncio
import io
import random
from contextlib import closing

from tests.support.kv.driver import SqliteDriver
from tests.support.migration.model.memory import FRAGMENT_BYTES
from trouped.etcdpb import rpc_pb2 as pb
from trouped.etcdpb.kv_pb2 import Event
from trouped.kv.errors import Code, EtcdError, by_number, by_text
from trouped.storage.bolt.dump import dump

MEMBERS = 3
REVISIONS_PER_RESPONSE = 1000


def checked(result):
    """Return the revision and the body of a state machine's result. Raises EtcdError."""
    if isinstance(result, int) and result < 0:
        raise EtcdError(by_number(-result))
    return (result, b"") if isinstance(result, int) else result


def keys_put_by(request):
    if isinstance(request, pb.TxnRequest):
        return [op.request_put.key for op in request.success if op.HasField("request_put")]
    return [request.key] if isinstance(request, pb.PutRequest) else []


def lease_ttls(cluster):
    """Return the TTL of each lease of a source or a copy."""
    with cluster.driver.reader.view() as view:
        return {lease.id: lease.ttl for lease in view.leases()}


class Etcd:
    """A cluster. Like etcd, it writes a Raft entry for AuthStatus and for a list of alarms."""

    watch_refusal = ""
    """If set, watches end with this reason, as at a trouped member that is short of memory."""

    def __init__(self, directory, cluster_id, log=()):
        """A cluster that is given the `log` of another is its clone, or its restored backup."""
        self.cluster_id = cluster_id
        self.driver = SqliteDriver(directory)
        self.log, self.alarms = [], set()
        self.keys = []
        """The last key of each revision, from revision 2."""
        self.puts = {}
        """The keys that each revision has put."""
        self.index, self.term = 1, 2
        self.received = []
        """The methods of the calls that were sent to this cluster."""
        for request in log:
            self.write(request)

    @property
    def revision(self):
        return self.driver.machine.revision

    def write(self, request):
        """Apply a request, and return the revision. Raises EtcdError."""
        self.index += 1
        revision, _ = checked(self.driver.propose(request)[0])
        self.log.append(request)
        if keys := keys_put_by(request):
            self.keys.append(keys[-1])
            self.puts[revision] = keys
        with self.driver.reader.view() as view:
            self.alarms = {member_id for member_id, _ in view.alarms()}
        return revision

    async def serve(self, method, data, address):
        """Yield the responses to a call. A proxy sends each call to any member."""
        if method == "Watch/Watch":
            async for response in _watch(pb.WatchRequest.FromString(data), address):
                yield response
            return
        response = self._answer(method, data)
        member_id = random.randint(1, MEMBERS) if address.kind == "proxy" else 1
        response.header.CopyFrom(self.header(member_id))
        yield response

    def header(self, member_id=1):
        return pb.ResponseHeader(
            cluster_id=self.cluster_id,
            member_id=member_id,
            revision=self.revision,
            raft_term=self.term,
        )

    def _answer(self, method, data):
        match method:
            case "KV/Range":
                with self.driver.reader.view() as view:
                    return pb.RangeResponse.FromString(view.range(pb.RangeRequest.FromString(data)))
            case "KV/Put" | "Maintenance/Alarm":
                request = (pb.PutRequest if method == "KV/Put" else pb.AlarmRequest).FromString(
                    data
                )
                self.write(request)
                return pb.PutResponse()
            case "Auth/AuthStatus":
                self.index += 1
                return pb.AuthStatusResponse(authRevision=1)
            case "Maintenance/Status":
                errors = [f"memberID:{one} alarm:CORRUPT " for one in self.alarms]
                return pb.StatusResponse(
                    raftTerm=self.term, raftAppliedIndex=self.index, errors=errors
                )
            case "Maintenance/HashKV":
                return self._hash(pb.HashKVRequest.FromString(data).revision)
            case "Maintenance/Snapshot":
                dump(self.driver.directory, file := io.BytesIO())
                return pb.SnapshotResponse(blob=file.getvalue())
            case "Cluster/MemberList":
                return pb.MemberListResponse()
        return self._answer_about_leases(method, data)

    def _answer_about_leases(self, method, data):
        ttls = lease_ttls(self)
        if method == "Lease/LeaseLeases":
            return pb.LeaseLeasesResponse(leases=[{"ID": one} for one in ttls])
        if method == "Lease/LeaseTimeToLive":
            lease_id = pb.LeaseTimeToLiveRequest.FromString(data).ID
            return pb.LeaseTimeToLiveResponse(grantedTTL=ttls.get(lease_id, 0))
        raise EtcdError(by_text(Code.UNIMPLEMENTED, method))

    def _hash(self, revision):
        with closing(self.driver.reader.hash_kv(revision)) as scan:
            while not scan.step():
                pass
        return pb.HashKVResponse(hash=scan.hash, compact_revision=scan.compact_revision)


async def _watch(request, address):
    """Yield a watch's responses. A proxy resumes it at whichever cluster it reaches."""
    create = request.create_request
    revision = create.start_revision
    while True:
        etcd = address.server
        if not isinstance(etcd, Etcd) or revision > etcd.revision:
            await asyncio.sleep(0.02)
            continue
        response = pb.WatchResponse(header=etcd.header())
        if revision < etcd.driver.machine.compact_revision:
            response.compact_revision = etcd.driver.machine.compact_revision
            yield response
            return
        if reason := etcd.watch_refusal:
            response.canceled, response.cancel_reason = True, reason
            response.compact_revision = revision + 1
            yield response
            return
        stop = min(etcd.revision + 1, revision + REVISIONS_PER_RESPONSE)
        if create.range_end:  # the other watch is of a key that is never written
            response.events.extend(_events(etcd, range(max(revision, 2), stop)))
        revision = stop
        for message in _fragments(response) if create.fragment else (response,):
            yield message


def _events(etcd, revisions):
    with etcd.driver.reader.view() as view:
        for revision in revisions:
            for key in etcd.puts[revision]:
                found = view.range(pb.RangeRequest(key=key, revision=revision))
                yield Event(kv=pb.RangeResponse.FromString(found).kvs[0])


def _fragments(response):
    """Split a response as etcd does: between any two events, even of one revision."""
    part = pb.WatchResponse(header=response.header)
    for event in response.events:
        if part.events and part.ByteSize() + event.ByteSize() >= FRAGMENT_BYTES:
            part.fragment = True
            yield part
            part = pb.WatchResponse(header=response.header)
        part.events.append(event)
    yield part
