"""Checks SQLite's list of free pages, because an outdated one hands out pages that are in use."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final

from trouped.storage.db.database import DamagedDatabaseError
from trouped.storage.integrity.pages import Pages

TRUNKS_MAX: Final = 16
"""SQLite takes pages from the start of the list, so a pass of the scrub checks only that."""


def check_free_list(pages: Pages) -> Iterator[None]:
    """Compare the list with the pointer map, and yield after each page. Raises on damage."""
    for trunk, leaves in islice(pages.free_list(), TRUNKS_MAX):
        for offset in (trunk, *leaves):
            if not pages.is_free(offset):
                raise DamagedDatabaseError(f"the page at offset {offset} is both free and in use")
            yield
