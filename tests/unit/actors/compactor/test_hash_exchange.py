"""Questions to peers: asked again until answered, and not for ever."""

from __future__ import annotations

import pytest

from trouped.actors.compactor.hash_exchange import Round
from trouped.actors.compactor.hash_messages import (
    HashWordError,
    Outcome,
    PeerHashRequest,
    PeerHashResponse,
    decode,
)

ANNA, BERT = 2, 3


def test_who_works_is_waited_for_and_who_is_silent_passed_over() -> None:
    sent: list[int] = []
    question = PeerHashRequest(77, 10)
    asking = Round(
        [ANNA, BERT], question, lambda to, _: sent.append(to), timeout_seconds=5.0, now=0.0
    )

    assert not asking.look(0.0)
    asking.hear(ANNA, PeerHashResponse(77, Outcome.WORKS), 4.0)
    assert not asking.look(6.0)
    waits = asking.waits_for
    asking.hear(ANNA, PeerHashResponse(76, Outcome.HASHED), 7.0)
    assert not asking.look(7.0)
    answer = PeerHashResponse(77, Outcome.HASHED, hash=1)
    asking.hear(ANNA, answer, 8.0)

    assert asking.look(8.0)
    assert waits == [ANNA]
    assert sent == [ANNA, BERT, ANNA, ANNA]
    assert asking.answers == {ANNA: answer, BERT: None}


@pytest.mark.parametrize("payload", [b"", b"\xc1", b"\x93\x01\x02\xa1a", b"\x91\x01", b"\x05"])
def test_what_no_compactor_says_is_refused(payload: bytes) -> None:
    with pytest.raises(HashWordError):
        decode(payload)
    question = PeerHashRequest(1, 2, 3)

    assert decode(question.encode()) == question
