"""/v2/keys: changes go through the log, reads come from a view, watches wait for events.

Rules:
1. What is refused before it comes to the log, or for the log's sake, tells the index 0, as in etcd.
2. The v2 API has no users here. While those of v3 have to say who they are nothing is served,
   unless the member is told to serve everybody (`unguarded`).
3. A change is given its time here, by this member's clock: the log knows none.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import Any, Final, Protocol

from trouped.api.backend import Backend
from trouped.api.v2.form import Parameters, read_parameters
from trouped.api.v2.responses import ERRORS, error_text, file_text, get_texts
from trouped.kv.batch import Op
from trouped.kv.errors import NO_SPACE, REQUEST_TOO_LARGE, Status
from trouped.kv.v2.errors import V2Code, V2Error
from trouped.kv.v2.node import NEVER, ROOT, SECOND
from trouped.kv.v2.request import (
    DONE,
    MADE,
    V2Request,
    Verb,
    decode_result,
    encode_request,
    encode_result,
    encode_set,
)
from trouped.kv.v2.rows import FIRST_INDEX
from trouped.kv.v2.text import brief_line, event_line
from trouped.kv.v2.tree import why_missing
from trouped.net.containment import guarded
from trouped.net.http.http1 import Request, Response, form_of

SHORT_TEXTS: Final = 300
SHORT_CHARACTERS: Final = 1 << 20
"""An answer of fewer pieces, about one for each node, and not much longer is given at once."""
JSON: Final = "application/json"
VALUE_BYTES_MAX: Final = 128 << 20
"""An event has the value before as well, and the database takes a gigabyte in a row."""
TIME_MAX: Final = (1 << 63) - 1
"""The end of Go's clock, in the year 2262: who would expire later never does."""
ABLE_RELEASE: Final = 2
"""kv.version.RELEASE of members that can carry out what is asked for here."""
OLD_MEMBERS: Final = b"trouped: a member of an older release could not carry this out"
SILENT_MEMBERS: Final = b"trouped: a member that has not been up yet may be too old for this"
START_SECONDS: Final = 5.0
"""How long a change waits for members that nobody has heard of since the cluster was founded."""
LOOK_SECONDS: Final = 0.05
AHEAD_MAX: Final = 200
"""Files of one turn that are read together."""
NO_USERS: Final = b"Insufficient credentials"
_HEADERS: Final = (
    b"X-Etcd-Cluster-Id: %x\r\nX-Etcd-Index: %d\r\nX-Raft-Index: %d\r\nX-Raft-Term: %d\r\n"
)
_CHANGED: Final = form_of(JSON)
_INDEX_HEADERS: Final = b"X-Etcd-Cluster-Id: %x\r\nX-Etcd-Index: %d\r\n"


class Watches(Protocol):
    """Who waits for events."""

    def add(
        self, request: Request, view: Any, path: bytes, parameters: Parameters, lines: bytes
    ) -> None:
        """Answer a watch with what has happened, or once it happens. Raises V2Error."""


class Listings(Protocol):
    """Long answers."""

    def start(
        self,
        request: Request,
        floor: int,
        write: Callable[[Any], Iterator[str]],
        found: Callable[[int], bytes],
        refused: Callable[[V2Error, int], None],
    ) -> None:
        """Have `write(reads)` read a state that is not older than the applied index `floor`.

        `found` and `refused` are told the store's index; the first returns the headers
        (Response.lines).
        """


class PendingRequest:
    """A request that waits, for a view or for its result."""

    __slots__ = ("_done", "_failed", "closed", "request")

    def __init__(
        self,
        request: Request,
        failed: Callable[[Request, Status], None],
        done: Callable[[Request, bytes], None] = lambda request, result: None,
    ) -> None:
        """`done(request, result)` is called with the result of a change."""
        self.closed = False
        self.request = request
        self._failed = failed
        self._done = done
        request.on_close = self.close

    def close(self) -> None:
        """Wait no more."""
        self.closed = True
        self.request.on_close = None

    def answered(self, revision: int, body: bytes) -> None:
        """See Answer: the log has a result."""
        self.closed = True
        self.request.on_close = None
        self._done(self.request, body)

    def fail(self, status: Status) -> None:
        """See Answer: it was not carried out, or nobody can tell."""
        self.close()
        self._failed(self.request, status)


class KeysService:
    """Answers requests for nodes of the tree. Their paths are clean; the root's is empty."""

    def __init__(
        self,
        backend: Backend,
        watches: Watches,
        listings: Listings,
        cluster_id: int,
        told: Callable[[bool, bool], None],
        *,
        unguarded: bool,
    ) -> None:
        """`told(found, recursive)` is called for each get; with `unguarded` everybody is served."""
        self._told = told
        self._backend = backend
        self._status = backend.status()  # words that change by themselves
        self._watches = watches
        self._listings = listings
        self._cluster_id = cluster_id
        self._ahead: list[bytes] = []  # paths of gets that the next view serves
        self._unguarded = unguarded

    def handle(self, request: Request, path: bytes) -> None:
        """Answer a request now or later."""
        try:
            if self._status.asks_for_users and not self._unguarded:
                raise V2Error(V2Code.UNAUTHORIZED, NO_USERS)
            parameters = read_parameters(request)
            if request.method in ("GET", "HEAD"):
                self._read(request, path, parameters)
                return
            size = len(parameters.value) + len(parameters.prev_value)
            data = encode_request(change_of(request.method, path, parameters, self._unguarded))
            brief = parameters.no_value and request.method != "DELETE"
            self._change(request, data, size, brief=brief)
        except V2Error as error:
            self._refuse(request, error)

    def takes_changes(self) -> bool:
        """Tell whether there is nothing for which a change would be refused, or would wait."""
        status = self._status
        return (
            status.lowest_release > ABLE_RELEASE
            and not status.no_space
            and (self._unguarded or not status.asks_for_users)
        )

    def propose(self, path: bytes, value: bytes, answer: Any) -> None:
        """Have a file written, as `takes_changes` allows."""
        data = encode_set(path, time.time_ns(), value, unguarded=self._unguarded)
        self._backend.propose(Op.V2, data, answer)

    # --- answers ----------------------------------------------------------------------------------

    def _headers(self, index: int) -> bytes:
        status = self._status
        return _HEADERS % (self._cluster_id, index, status.committed_index, status.term)

    def _refuse(self, request: Request, error: V2Error, index: int = 0) -> None:
        status, _ = ERRORS[error.code]
        lines = _INDEX_HEADERS % (self._cluster_id, index)
        request.reply(Response(status, error_text(error, index).encode(), JSON, lines=lines))

    def failed(self, request: Request, status: Status) -> None:
        """Answer whose change was not carried out, or may not have been."""
        self._refuse(request, V2Error(V2Code.RAFT_INTERNAL, status.text.encode()))

    # --- changes ----------------------------------------------------------------------------------

    def _change(
        self, request: Request, data: bytes, value_bytes: int, *, brief: bool = False
    ) -> None:
        """Have a change made; `brief`: its answer tells only what was done."""
        status = self._status
        if status.no_space and request.method != "DELETE":
            raise V2Error(V2Code.RAFT_INTERNAL, NO_SPACE.text.encode())
        if value_bytes > VALUE_BYTES_MAX:
            raise V2Error(V2Code.RAFT_INTERNAL, REQUEST_TOO_LARGE.text.encode())
        asked: Any = PendingRequest(request, self.failed, self._brief_done if brief else self.done)
        if status.lowest_release > ABLE_RELEASE:
            self._backend.propose(Op.V2, data, asked)
        else:
            self._when_all_can(asked, lambda: self._backend.propose(Op.V2, data, asked))

    def put(self, request: Request, result: bytes) -> None:
        """Do as `done`, quicker for what most puts come to: a file has another value."""
        index, code, rest = decode_result(result)
        is_text = code == DONE and rest.startswith(b"{")
        answer = request.connection.answer_as
        if not (is_text and answer(request, _CHANGED, self._headers(index), rest)):
            self.done(request, result)

    def done(self, request: Request, result: bytes) -> None:
        """Answer with what the log has made of a change."""
        index, code, rest = decode_result(result)
        if code <= MADE:
            status, lines = 201 if code == MADE else 200, self._headers(index)
            request.reply(Response(status, event_line(rest), JSON, lines=lines))
        else:
            error = V2Error(V2Code(code), rest)
            self._refuse(request, error, 0 if code == V2Code.UNAUTHORIZED else index)

    def _brief_done(self, request: Request, result: bytes) -> None:
        """Answer only with what was done."""
        index, code, rest = decode_result(result)
        if code <= MADE:
            result = encode_result(index, brief_line(event_line(rest)), made=code == MADE)
        self.done(request, result)

    def _when_all_can(self, asked: Any, propose: Callable[[], None]) -> None:
        """Propose a change once no member is known that could not carry it out.

        Those of a cluster that was just founded may still be starting: they are waited for.
        """
        backend, begun = self._backend, time.monotonic()

        def refuse(why: bytes) -> None:
            asked.close()
            self._refuse(asked.request, V2Error(V2Code.RAFT_INTERNAL, why))

        def look() -> None:
            lowest = self._status.lowest_release  # one more than that; 0: unknown
            if asked.closed:
                return
            if lowest > ABLE_RELEASE:
                propose()
            elif lowest:
                refuse(OLD_MEMBERS)
            else:
                backend.read(asked, serve, serializable=True)

        def serve(view: Any, _: Any) -> None:
            # Who is silent meets the changes that the log has already, one more does no harm.
            if view.release() >= ABLE_RELEASE or view.v2().index() > FIRST_INDEX:
                backend.soon(guarded(asked, propose))
            elif view.release():
                refuse(OLD_MEMBERS)
            elif time.monotonic() - begun < START_SECONDS:
                backend.later(LOOK_SECONDS, guarded(asked, look))
            else:
                refuse(SILENT_MEMBERS)

        look()

    # --- reads ------------------------------------------------------------------------------------

    def _read(self, request: Request, path: bytes, parameters: Parameters) -> None:
        waits = parameters.wait and not parameters.quorum and request.method == "GET"

        def serve(view: Any, asked: Any) -> None:
            asked.close()
            try:
                if waits:
                    self._watch(request, view, path, parameters)
                else:
                    self._get(request, view, path, recursive=parameters.recursive)
            except V2Error as error:
                self._refuse(request, error, view.v2().index())

        quorum = parameters.quorum and request.method == "GET"
        if not (quorum or waits) and path and len(self._ahead) < AHEAD_MAX:
            self._ahead.append(path)
        asked: Any = PendingRequest(request, self.failed)
        self._backend.read(asked, serve, serializable=not quorum)

    def _watch(self, request: Request, view: Any, path: bytes, parameters: Parameters) -> None:
        lines = self._headers(view.v2().index())
        self._watches.add(request, view, path, parameters, lines)

    def _get(self, request: Request, view: Any, path: bytes, *, recursive: bool) -> None:
        """Answer at once, or, if that takes long, when it is put together."""
        now = time.time_ns()
        reads = view.v2()
        ahead, self._ahead = self._ahead, []
        if len(ahead) > 1:
            reads.look_up(ahead)
        node = reads.node(path) if path else ROOT
        if node is not None and not node.is_dir:
            self._told(True, recursive)
            body = file_text(node, now).encode()
            request.reply(Response(200, body, JSON, lines=self._headers(reads.index())))
            return

        def write(reads: Any) -> Iterator[str]:
            node = reads.node(path) if path else ROOT
            if node is None:
                raise why_missing(reads, path)
            return get_texts(reads, node, now, recursive=recursive)

        def found(index: int) -> bytes:
            self._told(True, recursive)
            return self._headers(index)

        def refused(error: V2Error, index: int) -> None:
            self._told(False, recursive)
            self._refuse(request, error, index)

        try:
            text = _short(write(reads))
        except V2Error as error:
            refused(error, reads.index())
            return
        if text is not None:
            request.reply(Response(200, text.encode(), JSON, lines=found(reads.index())))
        else:
            self._listings.start(request, view.applied_index, write, found, refused)


def _short(pieces: Iterator[str]) -> str | None:
    """Return a whole answer, None if it is long."""
    texts: list[str] = []
    size = 0
    for text in pieces:
        if len(texts) == SHORT_TEXTS - 1 or (size > SHORT_CHARACTERS and len(texts) > 1):
            return None  # a file has two, whatever its size
        texts.append(text)
        size += len(text)
    return "".join(texts)


def change_of(method: str, path: bytes, parameters: Parameters, unguarded: bool) -> V2Request:
    """Return what a PUT, POST or DELETE asks for."""
    now = time.time_ns()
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
