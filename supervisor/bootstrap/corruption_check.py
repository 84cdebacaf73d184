"""The feature gate InitialCorruptCheck: before a member with data serves, it asks its peers.

As with etcd it ends where the same history has another hash, whoever of the two is right. Who does
not answer is passed over, also a peer that is just doing the same.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from pathlib import Path
from typing import Final

from trouped.actors.compactor.hash_comparison import judge_at_start
from trouped.actors.compactor.hash_exchange import Round
from trouped.actors.compactor.hash_messages import (
    HashWordError,
    Outcome,
    PeerHashRequest,
    PeerHashResponse,
    decode,
)
from trouped.actors.compactor.hasher import Hasher
from trouped.actors.raft_node.identity import identity
from trouped.base.records import replaced
from trouped.net.go_syntax import SECOND, format_duration
from trouped.storage.db.database import exists
from trouped.storage.read.reader import Reader
from trouped.supervisor.bootstrap.join import RootLog, peer_settings
from trouped.supervisor.config.config import Config
from trouped.supervisor.config.errors import ConfigError
from trouped.supervisor.logs.sink import LogSink
from trouped.supervisor.startup.listen import BoundSocket
from trouped.transport.peers.frame import pack_version
from trouped.transport.peers.lanes import Lane
from trouped.transport.peers.manager import PeerMember, Peers
from trouped.transport.peers.poll_loop import PollLoop

TURN_SECONDS: Final = 0.02


def check_with_peers(config: Config, listeners: Sequence[BoundSocket], sink: LogSink) -> None:
    """Compare this member's history with its peers'; `listeners` are at its peer URLs.

    Raises ConfigError if they differ.
    """
    database = config.member_dir / "db"
    if not exists(database):
        return
    member, cluster = identity(config.wal_directory)
    local = {"local-member-id": f"{member:x}"}
    patience = config.for_actors().request_timeout_seconds
    timeout = format_duration(round(patience * SECOND))
    sink.log("info", "starting initial corruption check", **local, timeout=timeout)
    own = _own_hash(database)
    loop, log = PollLoop(), RootLog(sink)
    with peer_settings(config, listeners, log, member, cluster) as settings:
        kept_open = tuple(map(os.dup, settings.descriptors))
        with closing(Peers(replaced(settings, descriptors=kept_open), loop, log)) as peers:
            _set_members(peers, database)
            urls = {link.member.id: link.member.urls for link in peers.links.values()}
            answers = _ask(peers, loop, own, patience)
    findings, good = judge_at_start(member, own, answers, urls)
    for finding in findings:
        sink.log(finding.level, finding.msg, **finding.fields)
    if not good:
        raise ConfigError.at_start(f"{member:x} found data inconsistency with peers")
    sink.log("info", "initial corruption checking passed; no corruption", **local)


def _own_hash(database: Path) -> PeerHashResponse:
    hasher = Hasher(database)
    job = hasher.start(PeerHashRequest(0, 0))
    while job.told is None:
        hasher.work()
    hasher.close()
    return job.told


def _set_members(peers: Peers, database: Path) -> None:
    reader = Reader(database)
    with reader.view() as view:
        version = view.cluster_version()
        peers.cluster_version = pack_version(version) if version else 0
        peers.applied_index = view.applied_index
        members = [
            PeerMember(
                one.id,
                one.name,
                one.peer_urls,
                bool(one.client_urls),
                one.client_urls,
                one.is_learner,
            )
            for one in view.members()
        ]
        peers.set_members(members, view.past().removed, index=view.applied_index)
    reader.close()


def _ask(
    peers: Peers, loop: PollLoop, own: PeerHashResponse, patience: float
) -> dict[int, PeerHashResponse | None]:
    """Return what peers answer; those whose port refuses are not waited for."""

    def send(to: int, payload: bytes) -> None:
        peers.send([to], [Lane.HASH], [payload])

    question = PeerHashRequest(time.time_ns(), own.hash_revision)
    asking = Round(peers.links, question, send, patience, time.monotonic())
    while not asking.look(time.monotonic()):
        loop.turn(TURN_SECONDS)
        now = time.monotonic()
        peers.tick(now)
        received = peers.take()
        for sender, lane, payload in zip(
            received.senders, received.lanes, received.payloads, strict=True
        ):
            if lane == Lane.HASH:
                _hear(asking, send, sender, payload)
        for peer in asking.waits_for:
            link = peers.links[peer]
            refuses = link.active_since is None and link.failures
            if refuses or (link.version and not link.release):  # the latter is the first release's
                asking.pass_over(peer)
    return asking.answers


def _hear(asking: Round, send: Callable[[int, bytes], None], sender: int, payload: bytes) -> None:
    try:
        word = decode(payload)
    except HashWordError:
        return
    if isinstance(word, PeerHashRequest):
        send(sender, PeerHashResponse(word.number, Outcome.AWAY).encode())
    else:
        asking.hear(sender, word, time.monotonic())
