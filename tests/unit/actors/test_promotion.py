"""A forced promotion's check that the source is gone."""

from __future__ import annotations

import asyncio

import pytest

from trouped.actors.mirror.promotion import Promotion
from trouped.actors.source.client import Position, SourceError
from trouped.kv.errors import LEADER_CHANGED


class ElectingSource:
    """A healthy source whose first answers are lost to an election."""

    failures = 2

    async def position(self, seconds):
        if self.failures:
            self.failures -= 1
            raise SourceError(LEADER_CHANGED.text, LEADER_CHANGED.code)
        return Position(revision=5, auth=2, member_id=1, cluster_id=9)


def test_source_in_an_election_is_not_gone():
    promotion = Promotion(ElectingSource(), None, None, None, None, quota_bytes=0)
    with pytest.raises(SourceError, match="still answers"):
        asyncio.run(promotion._check_source_is_gone())
