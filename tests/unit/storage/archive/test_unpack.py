"""Decompressing and verifying a snapshot in a thread."""

import hashlib
import io
import random

import pytest
import zstandard

from trouped.storage.archive import unpack
from trouped.storage.bolt.pages import BoltError

PAGES = random.Random(1).randbytes(4096)


def unpacked(content):
    compressed, file = zstandard.compress(content), io.BytesIO()
    unpack.unpack((compressed[at : at + 10] for at in range(0, len(compressed), 10)), file)
    return file.getvalue()


@pytest.mark.parametrize("piece_bytes", [20, 4100, 1 << 20])
def test_checksum_may_span_pieces(monkeypatch, piece_bytes):
    monkeypatch.setattr(unpack, "PIECE_BYTES", piece_bytes)
    content = PAGES + hashlib.sha256(PAGES).digest()
    assert unpacked(content) == content


@pytest.mark.parametrize("content", [b"", PAGES, PAGES + bytes(32)], ids=len)
def test_wrong_checksum_is_refused_although_it_decompresses(content):
    with pytest.raises(BoltError):
        unpacked(content)
