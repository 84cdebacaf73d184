"""Asking peers for their hashes, and answering them.

Links lose what they can't carry, so a question is asked again until its answer is there. Whoever
works on it says so; who says nothing for as long as a request may take is passed over, as are
members of the first release, who never hear of it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from trouped.actors.compactor.hash_messages import Outcome, PeerHashRequest, PeerHashResponse
from trouped.actors.compactor.hasher import Hasher, Job

AGAIN_SECONDS: Final = 1.0
Send = Callable[[int, bytes], None]
"""(member, payload)"""


class Round:
    """One question to all peers. `answers` has None for who was passed over."""

    def __init__(
        self,
        peers: Iterable[int],
        question: PeerHashRequest,
        send: Send,
        patience: float,
        now: float,
    ) -> None:
        """`patience` in seconds of silence."""
        self.answers: dict[int, PeerHashResponse | None] = {}
        self._question = question
        self._payload = question.encode()
        self._send = send
        self._patience = patience
        self._heard = dict.fromkeys(peers, now)
        self._next = 0.0

    @property
    def waits_for(self) -> list[int]:
        """Who has not answered yet."""
        return list(self._heard)

    def hear(self, sender: int, told: PeerHashResponse, now: float) -> None:
        """Take an answer; one to another question is an old one."""
        if sender not in self._heard or told.number != self._question.number:
            return
        if told.outcome == Outcome.WORKS:
            self._heard[sender] = now
        else:
            self.answers[sender] = told
            del self._heard[sender]

    def pass_over(self, peer: int) -> None:
        """Wait no longer for somebody."""
        if self._heard.pop(peer, None) is not None:
            self.answers[peer] = None

    def look(self, now: float) -> bool:
        """Ask again; True when there is nobody left to wait for."""
        for peer, heard in list(self._heard.items()):
            if now >= heard + self._patience:
                self.pass_over(peer)
        if now >= self._next:
            self._next = now + AGAIN_SECONDS
            for peer in self._heard:
                self._send(peer, self._payload)
        return not self._heard


class Answers:
    """Answers peers; of each only its newest question counts."""

    def __init__(self, hasher: Hasher, send: Send) -> None:
        self._hasher = hasher
        self._send = send
        self._jobs: dict[int, Job] = {}
        self._working: set[int] = set()

    def asked(self, sender: int, question: PeerHashRequest) -> None:
        """Begin, or say how far it is."""
        job = self._jobs.get(sender)
        if job is not None and job.question.number == question.number:
            told = job.told or PeerHashResponse(question.number, Outcome.WORKS)
            self._send(sender, told.encode())
            return
        if job is not None:
            job.end(Outcome.AWAY)
        self._jobs[sender] = self._hasher.start(question)
        self._working.add(sender)

    def look(self) -> None:
        """Tell what is done."""
        for sender in list(self._working):
            told = self._jobs[sender].told
            if told is not None:
                self._working.discard(sender)
                self._send(sender, told.encode())
