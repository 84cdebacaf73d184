"""Serves the status page's files from `web/`: one HTML file, style sheets and JavaScript modules.

The files hold no data about the member, so they need no credentials, and neither does the manual.
The content security policy allows nothing but these files and requests to the same member.
"""

from functools import cache
from pathlib import PurePath
from typing import Final

from trouped.actors.gateway.http import manual
from trouped.base.page_address import PATH
from trouped.net.http.messages import NO_SNIFFING, NOT_FOUND, Request, Response
from trouped.net.http.routes import redirect

FILES_PATH: Final = f"{PATH}/web/"
_TYPES: Final = {".html": "text/html", ".css": "text/css", ".js": "text/javascript"}
_HEADERS: Final = (
    ("Cache-Control", "no-store"),
    *NO_SNIFFING,
    (
        "Content-Security-Policy",
        "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; "
        "img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
)


def is_page_file(path: str) -> bool:
    """Return whether a URL path names one of the page's files, or a page of the manual."""
    return path in _responses() or path in manual.pages()


def page_or_not_found(request: Request) -> Response:
    """Redirect a browser from `/` to the page. Any other request gets etcd's 404."""
    is_browser = request.method == "GET" and "text/html" in request.headers.get("accept", "")
    return redirect(request, PATH) if is_browser and request.raw_path == b"/" else NOT_FOUND


def serve(request: Request) -> Response:
    """Respond with the file that the request names."""
    return _responses().get(request.path, NOT_FOUND)


@cache
def manual_page(path: str) -> Response:
    """Return a page of the manual; `path` must be in `manual.pages()`. The first call is slow."""
    text = manual.to_html(manual.pages()[path].read_text("utf-8"))
    return Response(200, text.encode(), "text/html; charset=utf-8", _HEADERS)


@cache
def _responses() -> dict[str, Response]:
    from importlib.resources import files  # imported late: slow, and not needed at startup

    found = {}
    for file in files("trouped.actors.gateway.http").joinpath("web").iterdir():
        suffix = PurePath(file.name).suffix
        if suffix in _TYPES:
            is_page = suffix == ".html"
            content_type = f"{_TYPES[suffix]}; charset=utf-8"
            # These keep the connection: a browser may fail the next file if it closes on HTTP/2.
            response = Response(200, file.read_bytes(), content_type, _HEADERS)
            found[PATH if is_page else FILES_PATH + file.name] = response
    return found
