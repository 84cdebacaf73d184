"""The board that all actors write to."""

from __future__ import annotations

from pathlib import Path

import pytest

from trouped.transport.shm.table import SharedTable, slots_of, text_of


def test_a_board_has_no_holes(tmp_path: Path) -> None:
    """A store into a hole of a full disk would be a SIGBUS."""
    SharedTable(tmp_path / "board", create=["root", "applier"])

    found = (tmp_path / "board").stat()
    assert found.st_blocks * 512 >= found.st_size


@pytest.mark.parametrize(
    ("name", "shown"),
    [
        ("", ""),
        ("m1", "m1"),
        ("é" * 8, "é" * 8),
        ("a" + "é" * 8, "a" + "é" * 7),
        ("x" * 99, "x" * 16),
    ],
)
def test_a_text_stands_on_the_board_as_far_as_there_is_room(name: str, shown: str) -> None:
    assert text_of(slots_of(name, 2)) == shown
