"""The address of a member's web page, for its startup log and for `troupectl page`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

PATH: Final = "/debug/actors"
_WILDCARDS: Final = ("0.0.0.0", "[::]")


def page_url(urls: Mapping[str, Sequence[str]], *, tls_first: bool, metrics_first: bool) -> str:
    """Return a URL of the member's web page, or "" if the member listens on no TCP port.

    `urls` maps each purpose ("client", "http", "metrics") to the URLs that the member listens on
    for it. `tls_first` prefers an HTTPS client URL to a plaintext one. Unless `metrics_first` is
    set, a metrics URL is the last choice, because metrics URLs stop serving the page when
    authentication is turned on.
    """
    clients = sorted(
        urls.get("http") or urls.get("client", ()),
        key=lambda url: url.startswith("https:") != tls_first,
    )
    metrics = urls.get("metrics", ())
    for url in (*metrics, *clients) if metrics_first else (*clients, *metrics):
        scheme, _, address = url.partition("://")
        host, _, port = address.rpartition(":")
        if scheme in ("http", "https"):
            return f"{scheme}://{'localhost' if host in _WILDCARDS else host}:{port}{PATH}"
    return ""
