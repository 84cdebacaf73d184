"""Keeps web pages away from an HTTP port, and lets all other clients through.

A page can make its browser send requests to any address that the browser reaches, localhost
included. It has two ways to do so, and cannot forge the headers that give it away:

- A cross-origin request that can write, or whose response can be read, has an `Origin`.
- In DNS rebinding, the page's own name comes to resolve to the server, so the request is
  same-origin. `Host` then holds that name. TLS prevents this, because the certificate lacks it.

Ordinary clients reach a server by names that it cannot know, such as a load balancer's. `Host` is
therefore checked only where the client is probably a browser.
"""

import json
import re
from collections.abc import Iterable, Mapping
from ipaddress import ip_address
from typing import Final

from trouped.net.http.messages import NO_SNIFFING, Response

ANY: Final = "*"
ORIGIN_REFUSED: Final = "a web page of another origin may not use this port"
_CORS: Final = (
    ("Access-Control-Allow-Headers", "accept, content-type, authorization"),
    ("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE"),
)
_NO_CORS_PREFIX: Final = "/debug/actors"
_PAGE_FILE: Final = re.compile(r"/debug/actors/web/[\w-]+\.\w+")
"""The status page's own files. They hold no data, and the page needs them to show a refusal."""
_READ_BY_GET: Final = ("/v2/", "/debug/")
"""The routes with data that a same-origin GET, which has no `Origin`, can read."""
_KEY_BROWSER: Final = "/v3/page/"
_UNKNOWN_HOST: Final = """
etcd received your request, but the Host header was unrecognized.

To fix this, choose one of the following options:
- Enable TLS, then any HTTPS request will be allowed.
- Add the hostname you want to use to the whitelist in settings.
  - e.g. etcd --host-whitelist {}
  - The list must then have every name with dots that a client uses and that is not advertised.

This requirement has been added to help prevent "DNS Rebinding" attacks (CVE-2018-5702).

"""  # etcd's text, with one more line


class BrowserPolicy:
    """The origins and host names that one port accepts."""

    def __init__(
        self,
        advertised: Iterable[str] = (),
        *,
        origins: Iterable[str] = (),
        whitelist: Iterable[str] = (),
        checks_every_host: bool = False,
        has_flags: bool = False,
    ) -> None:
        """`advertised` holds the server's own URLs or addresses.

        `origins` and `whitelist` are --cors and --host-whitelist, which refusals name if the port
        `has_flags`. With `checks_every_host`, `Host` is checked for clients of any kind.
        """
        self._origins = {_as_sent(origin) for origin in origins}
        self._hosts = {host_of(re.split("[/@]", url)[-1]) for url in (*advertised, *whitelist)}
        self._checks_every_host = checks_every_host
        self._has_flags = has_flags

    def refusal(
        self, headers: Mapping[str, str], path: str, peer: str, *, is_secure: bool
    ) -> Response | None:
        """Return the response that refuses a request, or None. Header names are in lower case."""
        origin = None if _PAGE_FILE.fullmatch(path) else headers.get("origin")
        is_unlisted = origin is not None and not self._origins & {origin, ANY}
        if is_unlisted and not _is_same_origin(headers):
            quoted = json.dumps(origin)
            remedy = f"to allow it, add {quoted} to --cors" if self._has_flags else f"got {quoted}"
            return Response(403, f"{ORIGIN_REFUSED}; {remedy}\n".encode(), headers=NO_SNIFFING)
        may_be_rebound = (
            is_unlisted
            or path.startswith(_KEY_BROWSER)
            or (path.startswith(_READ_BY_GET) and _is_loopback(peer))
        ) and not _is_behind_tls_proxy(headers)
        if is_secure or not (may_be_rebound or self._checks_every_host):
            return None
        host = host_of(headers.get("host", ""))
        if self._hosts & {host, ANY} or _is_beyond_public_dns(host):
            return None
        text = _UNKNOWN_HOST if self._has_flags else "unknown Host {}: use an IP address instead\n"
        return Response(421, text.format(json.dumps(host)).encode(), headers=NO_SNIFFING)

    def cors_headers(self, headers: Mapping[str, str], path: str) -> tuple[tuple[str, str], ...]:
        """Return the headers that let a page of an allowed origin read the response."""
        origin = ANY if ANY in self._origins else headers.get("origin", "")
        if origin not in self._origins or path.startswith(_NO_CORS_PREFIX):
            return ()
        return (*_CORS, ("Access-Control-Allow-Origin", origin))


def host_of(address: str) -> str:
    """Return the host of `host`, `host:port` or `[host]:port`, as DNS compares names."""
    name, colon, port = address.rpartition(":")
    is_bare_ipv6 = ":" in name and not name.endswith("]")
    host = name if colon and port.isdigit() and not is_bare_ipv6 else address
    return host.strip("[]").lower()


def _as_sent(origin: str) -> str:
    """Return an origin as browsers write it: in lower case, and without a default port."""
    origin = origin.lower()
    return origin.removesuffix(":443" if origin.startswith("https:") else ":80")


def _is_same_origin(headers: Mapping[str, str]) -> bool:
    # A reverse proxy may have rewritten Host. The browser's own verdict then still holds.
    if headers.get("sec-fetch-site") == "same-origin":
        return True
    scheme, _, _ = headers["origin"].partition("://")
    return _as_sent(headers["origin"]) == _as_sent(f"{scheme}://{headers.get('host', '')}")


def _is_behind_tls_proxy(headers: Mapping[str, str]) -> bool:
    # A page could set the proxy's header, but browsers send Sec-Fetch-Site only over TLS and to
    # localhost.
    return "sec-fetch-site" in headers and headers.get("x-forwarded-proto") == "https"


def _is_beyond_public_dns(host: str) -> bool:
    """Whether no stranger can make this name resolve to an address of their choice."""
    if "." not in host or host.endswith(".localhost"):
        return True
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


def _is_loopback(peer: str) -> bool:
    return host_of(peer).startswith(("127.", "::ffff:127.")) or host_of(peer) == "::1"
