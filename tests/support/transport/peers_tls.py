"""Shared by the tests of tls and other test modules."""

from __future__ import annotations

from tests.support.certificates import Authority, Pair


def flags_of(pair: Pair, authority: Authority, *more: str) -> list[str]:
    files = [f"--peer-cert-file={pair.cert}", f"--peer-key-file={pair.key}"]
    return [*files, f"--peer-trusted-ca-file={authority.path}", *more]
