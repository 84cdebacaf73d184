"""Encoding a large request leaves no large buffer behind."""

from __future__ import annotations

import tracemalloc

from trouped.kv.v2.request import SMALL_BYTES, encode_set


def test_a_large_value_does_not_grow_the_shared_buffer() -> None:
    tracemalloc.start()
    try:
        encode_set(b"/key", 0, bytes(4 << 20), unguarded=False)
        kept_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert kept_bytes < SMALL_BYTES
