"""Serves /v2/keys: writes go through Raft, reads use the database, and watches wait for events.

Rules:

1. As in etcd, the `index` field of an error response is 0 if the request was rejected before it was
   proposed, or if the proposal itself failed.
2. trouped's v2 API has no users, so it cannot check permissions. While v3 authentication is
   enabled, all v2 requests are therefore rejected, unless the member runs with
   --unsafe-v2-without-users (`unguarded` in the code).
3. The member that receives a write adds a timestamp from its own clock, because the deterministic
   state machine may not read a clock.
"""

from collections.abc import Callable, Iterator
from typing import Final, Protocol

from trouped.api.backend import Backend, View
from trouped.api.v2.form import Parameters, read_parameters
from trouped.api.v2.responses import ERRORS, error_text, file_text, get_texts
from trouped.environment import env
from trouped.kv.batch import Op
from trouped.kv.errors import NO_SPACE, REQUEST_TOO_LARGE, Status
from trouped.kv.v2.errors import V2Code, V2Error
from trouped.kv.v2.node import NEVER, ROOT, SECOND
from trouped.kv.v2.request import (
    MADE,
    V2Request,
    Verb,
    decode_result,
    encode_request,
    encode_result,
)
from trouped.kv.v2.rows import Reads
from trouped.kv.v2.text import brief_line, event_line
from trouped.kv.v2.tree import why_missing
from trouped.net.http.messages import Request, Response
from trouped.policy.egress import Outlet

SHORT_PIECES: Final = 300
SHORT_CHARACTERS: Final = 1 << 20
"""A v2 response is sent at once only if it is within SHORT_PIECES and SHORT_CHARACTERS.

A larger response is built incrementally. A piece is a fragment of the JSON text, and there is about
one per key or directory.
"""
JSON: Final = "application/json"
VALUE_BYTES_MAX: Final = 128 << 20
"""The size limit of a v2 value.

A write's event is stored in one database row together with the previous value, and a row is limited
to a gigabyte.
"""
TIME_MAX: Final = (1 << 63) - 1
"""The last time that Go can represent, in the year 2262. A later expiry time means never."""
PREFETCH_MAX: Final = 200
"""The most v2 keys that are fetched in one database query for concurrent GET requests."""
NO_USERS: Final = b"Insufficient credentials"
_HEADERS: Final = (
    b"X-Etcd-Cluster-Id: %x\r\nX-Etcd-Index: %d\r\nX-Raft-Index: %d\r\nX-Raft-Term: %d\r\n"
)
_INDEX_HEADERS: Final = b"X-Etcd-Cluster-Id: %x\r\nX-Etcd-Index: %d\r\n"


class Watches(Protocol):
    """The registry of v2 watch requests that wait for events."""

    def add(
        self, request: Request, view: View, path: bytes, parameters: Parameters, lines: bytes
    ) -> None:
        """Answer a watch from the event history, or when its event occurs. Raises V2Error."""


class Listings(Protocol):
    """Produces large directory listings incrementally."""

    def start(
        self,
        request: Request,
        floor: int,
        write: Callable[[Reads], Iterator[str]],
        found: Callable[[int], bytes],
        refused: Callable[[V2Error, int], None],
    ) -> None:
        """Build a large directory listing in short steps, and send it in response to `request`.

        `write(reads)` yields the listing's JSON text, given a reader of the v2 keys that reflects
        at least the applied index `floor`. On success, `found(index)` is called with the v2 store's
        index, and returns the response's HTTP header lines. On an error, `refused(error, index)` is
        called.
        """


class PendingRequest:
    """An HTTP request that waits for a read view or for the result of its proposal."""

    __slots__ = ("_done", "_failed", "closed", "peer", "request")
    outlet = Outlet.V2

    def __init__(
        self,
        request: Request,
        failed: Callable[[Request, Status], None],
        done: Callable[[Request, bytes], None] = lambda request, result: None,
    ) -> None:
        """`done(request, result)` is called when a write is applied, `failed` on an error."""
        self.closed = False
        self.request = request
        self.peer = request.peer
        self._failed = failed
        self._done = done
        request.on_close = self.close

    def close(self) -> None:
        """Stop waiting for the read or the proposal, whose result is then ignored."""
        self.closed = True
        self.request.on_close = None

    def answered(self, revision: int, body: bytes) -> None:
        """Pass on the result of the applied proposal (the `Answer` protocol)."""
        self.closed = True
        self.request.on_close = None
        self._done(self.request, body)

    def fail(self, status: Status) -> None:
        """Report that the request failed or that its outcome is unknown (the `Answer` protocol)."""
        self.close()
        self._failed(self.request, status)


class KeysService:
    """Serves requests for nodes of the v2 key tree.

    Paths must already be normalised. The path of the root directory is empty.
    """

    def __init__(
        self,
        backend: Backend,
        watches: Watches,
        listings: Listings,
        cluster_id: int,
        count_get: Callable[[bool, bool], None],
        *,
        unguarded: bool,
    ) -> None:
        """`count_get(found, recursive)` is called for each get, for the statistics.

        With `unguarded`, requests are served even while v3 authentication is enabled.
        """
        self._count_get = count_get
        self._backend = backend
        self._status = backend.status()  # a live view of shared memory
        self._watches = watches
        self._listings = listings
        self._cluster_id = cluster_id
        self._prefetch: list[bytes] = []  # paths of the gets that wait for a read view
        self._unguarded = unguarded

    def handle(self, request: Request, path: bytes) -> None:
        """Serve a request for `path`, immediately or once its result is available."""
        try:
            if self._status.auth_enabled and not self._unguarded:
                raise V2Error(V2Code.UNAUTHORIZED, NO_USERS)
            parameters = read_parameters(request)
            if request.method in ("GET", "HEAD"):
                self._read(request, path, parameters)
                return
            size = len(parameters.value) + len(parameters.prev_value)
            data = encode_request(_to_v2_request(request.method, path, parameters, self._unguarded))
            brief = parameters.no_value and request.method != "DELETE"
            self._change(request, data, size, brief=brief)
        except V2Error as error:
            self._refuse(request, error)

    # --- responses --------------------------------------------------------------------------------

    def _headers(self, index: int) -> bytes:
        status = self._status
        return _HEADERS % (self._cluster_id, index, status.committed_index, status.term)

    def _refuse(self, request: Request, error: V2Error, index: int = 0) -> None:
        status, _ = ERRORS[error.code]
        lines = _INDEX_HEADERS % (self._cluster_id, index)
        request.reply(Response(status, error_text(error, index).encode(), JSON, lines=lines))

    def _failed(self, request: Request, status: Status) -> None:
        """Send the error for a request that failed or whose outcome is unknown."""
        self._refuse(request, V2Error(V2Code.RAFT_INTERNAL, status.text.encode()))

    # --- writes -----------------------------------------------------------------------------------

    def _change(
        self, request: Request, data: bytes, value_bytes: int, *, brief: bool = False
    ) -> None:
        """Propose a write. With `brief` (noValueOnSuccess), the response has only the action."""
        status = self._status
        if status.no_space and request.method != "DELETE":
            raise V2Error(V2Code.RAFT_INTERNAL, NO_SPACE.text.encode())
        if value_bytes > VALUE_BYTES_MAX:
            raise V2Error(V2Code.RAFT_INTERNAL, REQUEST_TOO_LARGE.text.encode())
        pending = PendingRequest(request, self._failed, self._brief_done if brief else self._done)
        self._backend.propose(Op.V2, data, pending)

    def _done(self, request: Request, result: bytes) -> None:
        """Send the response for a write that the state machine has applied."""
        index, code, rest = decode_result(result)
        if code <= MADE:
            status, lines = 201 if code == MADE else 200, self._headers(index)
            request.reply(Response(status, event_line(rest), JSON, lines=lines))
        else:
            error = V2Error(V2Code(code), rest)
            self._refuse(request, error, 0 if code == V2Code.UNAUTHORIZED else index)

    def _brief_done(self, request: Request, result: bytes) -> None:
        """Send the response for an applied write that has noValueOnSuccess.

        A successful response then contains only the `action` field.
        """
        index, code, rest = decode_result(result)
        if code <= MADE:
            result = encode_result(index, brief_line(event_line(rest)), made=code == MADE)
        self._done(request, result)

    # --- reads ------------------------------------------------------------------------------------

    def _read(self, request: Request, path: bytes, parameters: Parameters) -> None:
        waits = parameters.wait and not parameters.quorum and request.method == "GET"

        def serve(view: View, pending: PendingRequest) -> None:
            pending.close()
            if self._backend.guard.on and not self._unguarded:  # as of this view
                self._refuse(request, V2Error(V2Code.UNAUTHORIZED, NO_USERS))
                return
            try:
                if waits:
                    self._watch(request, view, path, parameters)
                else:
                    self._get(request, view, path, recursive=parameters.recursive)
            except V2Error as error:
                self._refuse(request, error, view.v2().index())

        quorum = parameters.quorum and request.method == "GET"
        if not (quorum or waits) and path and len(self._prefetch) < PREFETCH_MAX:
            self._prefetch.append(path)
        pending = PendingRequest(request, self._failed)
        starts_now = waits and not parameters.wait_index  # so it must not deliver the past
        self._backend.read(pending, serve, serializable=not (quorum or starts_now))

    def _watch(self, request: Request, view: View, path: bytes, parameters: Parameters) -> None:
        lines = self._headers(view.v2().index())
        self._watches.add(request, view, path, parameters, lines)

    def _get(self, request: Request, view: View, path: bytes, *, recursive: bool) -> None:
        """Serve a get: at once if the response is small, otherwise as an incremental listing."""
        now = env.time_ns()
        reads = view.v2()
        prefetch, self._prefetch = self._prefetch, []
        if len(prefetch) > 1:
            reads.look_up(prefetch)
        node = reads.node(path) if path else ROOT
        if node is not None and not node.is_dir:
            self._count_get(True, recursive)
            body = file_text(node, now).encode()
            request.reply(Response(200, body, JSON, lines=self._headers(reads.index())))
            return

        def write(reads: Reads) -> Iterator[str]:
            node = reads.node(path) if path else ROOT
            if node is None:
                raise why_missing(reads, path)
            return get_texts(reads, node, now, recursive=recursive)

        def found(index: int) -> bytes:
            self._count_get(True, recursive)
            return self._headers(index)

        def refused(error: V2Error, index: int) -> None:
            self._count_get(False, recursive)
            self._refuse(request, error, index)

        try:
            text = _join_if_short(write(reads))
        except V2Error as error:
            refused(error, reads.index())
            return
        if text is not None:
            request.reply(Response(200, text.encode(), JSON, lines=found(reads.index())))
        else:
            self._listings.start(request, view.applied_index, write, found, refused)


def _join_if_short(pieces: Iterator[str]) -> str | None:
    """Join the pieces of a response, or return None if it is too large to send at once."""
    texts: list[str] = []
    size = 0
    for text in pieces:
        if len(texts) == SHORT_PIECES - 1 or (size > SHORT_CHARACTERS and len(texts) > 1):
            return None  # never for a single key: it has two pieces, whatever its size
        texts.append(text)
        size += len(text)
    return "".join(texts)


def _to_v2_request(method: str, path: bytes, parameters: Parameters, unguarded: bool) -> V2Request:
    """Translate a PUT, POST or DELETE into a request for the v2 state machine."""
    now = env.time_ns()
    expires = NEVER
    if parameters.ttl is not None:
        expires = now + parameters.ttl * SECOND
    compares = bool(parameters.prev_value or parameters.prev_index)
    if method == "POST":
        verb = Verb.CREATE_IN_ORDER
    elif method == "DELETE":
        verb = Verb.COMPARE_AND_DELETE if compares else Verb.DELETE
    elif parameters.prev_exist is False:
        verb = Verb.CREATE
    elif compares:
        verb = Verb.COMPARE_AND_SWAP
    else:
        verb = Verb.UPDATE if parameters.prev_exist else Verb.SET
    return V2Request(
        verb,
        path,
        now,
        parameters.value,
        expires if expires <= TIME_MAX else NEVER,
        parameters.is_dir,
        parameters.recursive,
        parameters.refresh,
        parameters.prev_value,
        parameters.prev_index,
        unguarded,
    )
