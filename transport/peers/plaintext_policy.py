"""Decides from the state of the links when a member with peer TLS still allows plaintext.

actors/peering/plaintext_fallback.py describes the two cases and records when they have ended.
"""

from __future__ import annotations

from collections.abc import Iterable

from trouped.transport.peers.address import is_secure
from trouped.transport.peers.peer import Link


def may_be_first_release(links: Iterable[Link]) -> bool:
    """Return whether a peer may be running release 0.1: it has run before and has no TLS link."""
    return any(link.member.bootstrapped and not _uses_tls(link) for link in links)


def lists_plaintext_peer(links: Iterable[Link]) -> bool:
    """Return whether the membership lists a peer that has no https:// URL."""
    return any(map(_has_no_tls_url, links))


def reaches_plaintext_peer(links: Iterable[Link]) -> bool:
    """Return whether a peer that has no https:// URL really listens there without TLS.

    Such a peer accepts Raft messages from any sender, so accepting its connections exposes nothing
    more. Members that listen by TLS alone don't count, although their URLs may not have been
    updated: two of them would keep each other's port open for ever.
    """
    return any(
        _has_no_tls_url(link) and link.connections[0].up and not link.tls_only for link in links
    )


def _has_no_tls_url(link: Link) -> bool:
    return not any(map(is_secure, link.member.urls))


def _uses_tls(link: Link) -> bool:
    return any(one.up and one.protection == "tls" for one in link.connections)
