"""A member without data asks the cluster before it begins, as etcd does, and is refused by it.

Who is to join (`--initial-cluster-state=existing`) learns from the answer who it is; that is
written down as its invitation (actors/peering/joining.py). Who founds a cluster asks whether there is one
already in which it has been up: then it has lost its data. Founders don't wait long for each other
here: who is not heard in time is asked again by the raft node (actors/peering/admission.py). Nothing
else is changed before all is checked.

etcd lets a member that has lost its data join again under its old id, and what it had acknowledged
may be lost with it. Here it is refused in both ways: removed and added again it is safe.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from trouped.actors.peering.joining import invite
from trouped.base.records import replaced
from trouped.kv.identity import member_id
from trouped.supervisor.bootstrap.existing_cluster import NOBODY, identify
from trouped.supervisor.config.config import Config
from trouped.supervisor.config.errors import ConfigError
from trouped.supervisor.config.resolver import patient
from trouped.supervisor.logs.sink import LogSink
from trouped.supervisor.startup.listen import BoundSocket
from trouped.supervisor.startup.run_directory import temporary_folder
from trouped.transport.local.log import Logger
from trouped.transport.peers.membership.announce import JoinInfo
from trouped.transport.peers.membership.query import Outcome, Patience, ask
from trouped.transport.peers.peer import PeerMember
from trouped.transport.peers.zeromq.connection import Timing
from trouped.transport.peers.zeromq.curve import Keys
from trouped.transport.peers.zeromq.listener import PeerSettings

ANSWER_SECONDS: Final = 10.0
FOUNDER_SECONDS: Final = 1.0
TAKEN_HEARTBEATS: Final = 2
"""Within these a member that runs takes a connection; one that is only just starting does not."""


def bootstrap(
    config: Config,
    listeners: Sequence[BoundSocket],
    sink: LogSink,
    resolve: Callable[[str], str] | None = None,
) -> None:
    """Make sure that a member may begin; `listeners` are at its peer URLs.

    Raises ConfigError with etcd's text if it may not.
    """
    others = {name: urls for name, urls in config.initial_cluster.items() if name != config.name}
    if config.is_new_cluster:
        if others and not config.unsafe_rejoin:
            _found(config, others, listeners, sink)
        return
    dial = 1.0 + config.election_timeout_ms / 1000
    patience = Patience(connection=ANSWER_SECONDS, answer=ANSWER_SECONDS, dial=dial)
    outcome = _ask(config, others, listeners, sink, patience)
    for url, trouble in outcome.troubles.items():
        sink.log("warn", "failed to get cluster response", address=url, error=trouble)
    if outcome.heard is None:
        raise ConfigError.at_start(NOBODY)
    members, cluster_id = outcome.heard.introduction.members, outcome.heard.cluster_id
    own = identify(config, outcome.heard, resolve or patient(sink.log))
    if not config.unsafe_rejoin:
        _check_lost(own, sink)
    invite(Path(config.data_dir), JoinInfo(own.id, cluster_id, members))
    sink.log(
        "info",
        "joining the cluster",
        **{"local-member-id": f"{own.id:x}", "cluster-id": f"{cluster_id:x}"},
        members=[one.name or f"{one.id:x}" for one in members],
    )


def _found(
    config: Config,
    others: Mapping[str, Sequence[str]],
    listeners: Sequence[BoundSocket],
    sink: LogSink,
) -> None:
    taken = TAKEN_HEARTBEATS * config.heartbeat_interval_ms / 1000
    patience = Patience(connection=taken, answer=FOUNDER_SECONDS, dial=taken)
    heard = _ask(config, others, listeners, sink, patience).heard
    if heard is None:
        return
    own = member_id(config.initial_cluster[config.name], config.initial_cluster_token)
    known = heard.introduction.find(own)
    _check_lost(known, sink)
    if known is None:
        sink.log(
            "warn",
            "a cluster that does not know this member runs at these URLs already: "
            "--initial-cluster-state=existing joins it, once the member was added",
            **{"cluster-id": f"{heard.cluster_id:x}"},
        )


def _check_lost(known: PeerMember | None, sink: LogSink) -> None:
    """Raise ConfigError if the cluster knows this member as one that has been up."""
    if known is not None and known.bootstrapped:
        sink.log(
            "warn",
            "the cluster knows this member as one that has data, and here is none. Remove that "
            "member and add it again. With --unsafe-rejoin it takes part all the same, and what "
            "was acknowledged with its help may be lost",
        )
        raise ConfigError.at_start(f"member {known.id:x} has already been bootstrapped")


def _ask(
    config: Config,
    others: Mapping[str, Sequence[str]],
    listeners: Sequence[BoundSocket],
    sink: LogSink,
    patience: Patience,
) -> Outcome:
    log = RootLog(sink)
    with peer_settings(config, listeners, log) as settings:
        return ask(settings, others, config.initial_cluster[config.name], patience, log)


@contextmanager
def peer_settings(
    config: Config,
    listeners: Sequence[BoundSocket],
    log: Logger,
    member_id: int = 0,
    cluster_id: int = 0,
) -> Iterator[PeerSettings]:
    """Return how root speaks to other members, as a member or as none yet."""
    secret, allowed = config.peer_curve_secret_file, config.peer_curve_allow_dir
    settings = PeerSettings(
        member_id=member_id,
        cluster_id=cluster_id,
        urls=tuple(map(str, config.listen_peer_urls)),
        descriptors=tuple(entry.socket.fileno() for entry in listeners),
        timing=Timing(config.heartbeat_interval_ms / 1000, config.election_timeout_ms / 1000),
        keys=Keys(Path(secret), Path(allowed)) if secret else None,
    )
    if not config.speaks_peer_tls:
        yield settings
        return
    from trouped.actors.peering.tls import PeerTls, sort_listeners, tunnel_settings

    with temporary_folder(config.run_dir, os.environ) as folder:
        plain, secure = sort_listeners(settings.descriptors, [one.speaks for one in listeners])
        told = config.for_actors()
        door = tunnel_settings(PeerTls(told, log), told, Path(config.data_dir), folder, secure)
        yield replaced(settings, descriptors=plain, tls=door)


class RootLog(Logger):
    """Root's own log, for who writes lines as actors do."""

    def __init__(self, sink: LogSink) -> None:
        super().__init__(-1, "root")
        self._sink = sink

    def _write(self, level: str, msg: str, fields: dict[str, Any]) -> None:
        self._sink.log(level, msg, **fields)
