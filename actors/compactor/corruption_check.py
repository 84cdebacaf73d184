"""The compactor's part of corruption checks: answers peers, and asks them while this member leads.

--corrupt-check-time compares the newest revision, the feature gate CompactHashCheck the one that
was compacted last, or one before it that all members have got to. A check is a generator: it is
called again until it is over, and dropped when another member leads.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Generator
from pathlib import Path
from typing import Final

from trouped.actors.compactor.hash_comparison import Verdict, judge_compacted, judge_newest
from trouped.actors.compactor.hash_exchange import Answers, Round
from trouped.actors.compactor.hash_messages import (
    HashWordError,
    Outcome,
    PeerHashRequest,
    PeerHashResponse,
    decode,
)
from trouped.actors.compactor.hasher import REST_SECONDS, Hasher
from trouped.base.actor_config import ActorConfig
from trouped.net.go_syntax import SECOND, format_duration
from trouped.storage.read.reader import Reader
from trouped.transport.local.log import Logger

LOOK_SECONDS: Final = 0.1
Steps = Generator[None, None, None]


class CorruptionChecks:
    """See the module docstring. Times are CLOCK_MONOTONIC in seconds."""

    def __init__(
        self,
        config: ActorConfig,
        directory: Path,
        member_id: Callable[[], int],
        send: Callable[[int, bytes], None],
        accuse: Callable[[int], None],
        log: Logger,
    ) -> None:
        """`send` a payload to a member; `accuse` one by an alarm, 0 is the whole cluster."""
        self._directory = directory
        self._member_id = member_id
        self._send = send
        self._accuse = accuse
        self._log = log
        self._patience = config.request_timeout_seconds
        self._hasher = Hasher(directory)
        self._answers = Answers(self._hasher, send)
        self._round: Round | None = None
        self._check: Steps | None = None
        self._checked_to = 0
        self._numbers = time.time_ns()
        now = time.monotonic()
        self._plans: list[tuple[Callable[[], Steps], float]] = []
        if newest := config.corrupt_check_time_seconds:
            self._plans.append((self._check_newest, newest))
            interval = format_duration(round(newest * SECOND))
            log.info("enabled corruption checking", interval=interval)
        if config.has_feature("CompactHashCheck"):
            compacted = config.compact_hash_check_time_seconds
            self._plans.append((self._check_compacted, compacted))
        self._due = [now + seconds for _, seconds in self._plans]

    def hear(self, senders: list[int], payloads: list[bytes]) -> None:
        """Take what other compactors say."""
        now = time.monotonic()
        for sender, payload in zip(senders, payloads, strict=True):
            try:
                word = decode(payload)
            except HashWordError as error:
                self._log.warning("passed over a peer's hash", peer=f"{sender:x}", error=str(error))
                continue
            if isinstance(word, PeerHashRequest):
                self._answers.asked(sender, word)
            elif self._round is not None:
                self._round.hear(sender, word, now)

    def look(self, now: float, *, leads: bool) -> float:
        """Go on with what is under way; return when to be called again."""
        busy = self._hasher.work()
        self._answers.look()
        if self._check is None and self._plans:
            place = self._due.index(min(self._due))
            check, seconds = self._plans[place]
            if now >= self._due[place]:
                self._due[place] = now + seconds
                self._check = check() if leads else None
        if self._check is not None and (not leads or next(self._check, True)):
            self._check.close()
            self._check = self._round = None
        if busy:
            return now + REST_SECONDS
        return now + LOOK_SECONDS if self._check is not None else min(self._due, default=math.inf)

    # ---- checks ----

    def _check_newest(self) -> Steps:
        peers = self._peers()
        if not peers:
            self._conclude(judge_newest(PeerHashResponse(0, Outcome.HASHED), {}, 0, 0))
            return
        own = yield from self._hash(0)
        if own.outcome != Outcome.HASHED:
            self._log.warning("failed to check hash KV", error=Outcome(own.outcome).name.lower())
            return
        answers = yield from self._ask(peers, own)
        told = [each.applied_index for each in answers.values() if each is not None]
        applied_index, revision, compact_revision = self._progress()
        while applied_index < max(told, default=0):
            yield
            applied_index, revision, compact_revision = self._progress()
        self._conclude(judge_newest(own, answers, revision, compact_revision))

    def _check_compacted(self) -> Steps:
        timeout = format_duration(round(self._patience * SECOND))
        leader = self._member_id()
        own_id = {"local-member-id": f"{leader:x}"}
        self._log.info("starting compact hash check", **own_id, timeout=timeout)
        peers = self._peers()
        revisions = self._hasher.compacted(self._progress()[2]) if peers else []
        checked = 0
        for revision in revisions:
            if revision <= self._checked_to:
                break
            own = yield from self._hash(revision)
            if own.outcome != Outcome.HASHED or own.compact_revision != revision:
                continue
            answers = yield from self._ask(peers, own)
            verdict = judge_compacted(leader, own, answers)
            self._conclude(verdict)
            checked += 1
            if verdict.settled and not verdict.accused:
                self._checked_to = revision
            if verdict.settled or None in answers.values():  # who is away has no older hash either
                break
        text = "finished compaction hash check"
        self._log.info(text, **{"number-of-hashes-checked": checked})

    def _hash(self, revision: int) -> Generator[None, None, PeerHashResponse]:
        job = self._hasher.start(self._question(revision, 0))
        try:
            while job.told is None:
                yield
            return job.told
        finally:
            job.end(Outcome.AWAY)

    def _ask(
        self, peers: list[int], own: PeerHashResponse
    ) -> Generator[None, None, dict[int, PeerHashResponse | None]]:
        question = self._question(own.hash_revision, own.applied_index)
        now = time.monotonic()
        self._round = asking = Round(peers, question, self._send, self._patience, now)
        while not asking.look(time.monotonic()):
            yield
        return asking.answers

    def _question(self, revision: int, floor: int) -> PeerHashRequest:
        self._numbers += 1
        return PeerHashRequest(self._numbers, revision, floor)

    def _conclude(self, verdict: Verdict) -> None:
        for finding in verdict.findings:
            self._log.write(finding.level, finding.msg, **finding.fields)
        for member in verdict.accused:
            self._accuse(member)

    # ---- the database ----

    def _peers(self) -> list[int]:
        reader = Reader(self._directory)
        with reader.view() as view:
            own = self._member_id()
            peers = [member.id for member in view.members() if member.id != own]
        reader.close()
        return peers

    def _progress(self) -> tuple[int, int, int]:
        """Return applied index, revision and compact revision of one moment."""
        reader = Reader(self._directory)
        with reader.view() as view:
            found = (view.applied_index, view.revision, view.compact_revision)
        reader.close()
        return found
