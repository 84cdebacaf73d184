"""Decides whether a member that has peer TLS must still allow plaintext peer connections.

Plaintext is needed in two cases: while a peer may be running trouped 0.1, which has no TLS, and
while a peer still has an http:// URL. The functions here detect each case from the state of the
connections to the peers. actors/peering/plaintext_fallback.py records when each case has ended.
"""

from __future__ import annotations

from collections.abc import Iterable

from trouped.transport.peers.address import is_secure
from trouped.transport.peers.peer import Link


def may_be_first_release(links: Iterable[Link]) -> bool:
    """Return whether any peer may be running trouped 0.1, which cannot use TLS.

    A peer is suspected of running 0.1 if it has been started at least once and this member has no
    working TLS connection to it.
    """
    return any(link.member.bootstrapped and not _uses_tls(link) for link in links)


def lists_plaintext_peer(links: Iterable[Link]) -> bool:
    """Return whether the membership lists a peer that has no https:// URL."""
    return any(map(_has_no_tls_url, links))


def reaches_plaintext_peer(links: Iterable[Link]) -> bool:
    """Return whether some peer has no https:// URL and really listens without TLS.

    While such a peer exists, this member accepts plaintext connections. That does not weaken the
    cluster further, because the plaintext peer already accepts Raft messages from any sender.

    A peer that reports listening only with TLS does not count, even if its URL has not been updated
    to https://. Otherwise two TLS-only members with outdated http:// URLs would each keep accepting
    plaintext for the other indefinitely.
    """
    return any(
        _has_no_tls_url(link) and link.connections[0].up and not link.tls_only for link in links
    )


def _has_no_tls_url(link: Link) -> bool:
    return not any(map(is_secure, link.member.urls))


def _uses_tls(link: Link) -> bool:
    return any(one.up and one.protection == "tls" for one in link.connections)
