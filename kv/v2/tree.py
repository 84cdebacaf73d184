"""The v2 store: etcd's operations on a tree of directories and files.

Rules (facts are those of etcd 3.4's store):
1. Nothing here knows the time. It comes with each request, and nodes expire by SYNC requests alone,
   so on all members alike.
2. One index for each change that succeeds, and one event. What is refused changes nothing.
3. A request looks at the nodes on its path, whatever else there is; the tree is in the database.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from trouped.kv.v2.errors import V2Code, V2Error
from trouped.kv.v2.node import NEVER, ROOT, Action, Event, Node
from trouped.kv.v2.request import (
    Fields,
    V2Request,
    Verb,
    encode_result,
    encode_small_result,
    fields_of,
    request_of,
    sets_value_alone,
)
from trouped.kv.v2.rows import REFRESH, REMOVED_DIRECTORY, Reads, Rows
from trouped.kv.v2.text import TEXT_BYTES_MAX, kept_event, kept_replacement

EXPIRED_MAX: Final = 1000
"""Nodes that one SYNC removes; for the others comes another."""
COUNTED: Final = (
    Action.SET,
    Action.DELETE,
    Action.UPDATE,
    Action.CREATE,
    Action.COMPARE_AND_SWAP,
    Action.COMPARE_AND_DELETE,
)
"""Requests are counted by these, first those that succeeded, then the others; last what expired."""


class Tree:
    """The tree in one transaction after the other; `index` grows with each change."""

    def __init__(self, rows: Rows) -> None:
        self._rows = rows
        self.index = rows.index()
        self.counts = rows.counts() or [0] * (2 * len(COUNTED) + 1)
        self._changed = False
        self._made = False
        self._ahead: dict[bytes, Fields] = {}
        self.next_expiry = self._first_expiry()
        """When the first node expires, as of the last `flush`."""

    def flush(self) -> None:
        """Bring everything into the store's transaction."""
        self._ahead = {}
        if self._changed:
            self._changed = False
            self._rows.save(self.index, self.counts)
            self.next_expiry = self._first_expiry()

    def _first_expiry(self) -> int:
        first = self._rows.next_expiry()
        return first[0] if first is not None else NEVER

    def look_ahead(self, datas: Sequence[bytes]) -> None:
        """Read at once what the requests of an entry will look for; `execute` follows."""
        self._ahead = {data: fields_of(data) for data in datas}
        self._rows.look_up([each[1] for each in self._ahead.values() if each[0] in _AT_PATH])

    def set_value(self, data: bytes) -> bytes | None:
        """Do as `execute` for a request that gives a small file another value and no more.

        Most are such. Of any other, or one that was not looked ahead for, return None: nothing has
        happened.
        """
        fields = self._ahead.get(data)
        if fields is None or not sets_value_alone(fields) or not fields[1]:
            return None
        path, value = fields[1], fields[3]
        before = self._rows.node(path)
        if before is None or before.is_dir or before.expires != NEVER:
            return None
        if len(value) + len(before.value) + 2 * len(path) > TEXT_BYTES_MAX:
            return None
        self.index = index = self.index + 1
        node = Node(path, False, value, index, index)
        event = kept_replacement(node, before)
        self._rows.put(node)
        self._rows.add_event(index, path, 0, event)
        self._changed = True
        self.counts[0] += 1
        return encode_small_result(index, event)

    def execute(self, data: bytes, *, guarded: bool) -> bytes:
        """Carry out a request of the log; return its result (request.decode_result).

        `guarded`: users of v3 have to say who they are.
        """
        self._changed = True
        request = request_of(self._ahead.get(data) or fields_of(data))
        self._made = False
        if request.verb is Verb.SYNC:
            self.expire(request.now)
            return b""
        place, carry_out = _OPERATIONS[request.verb]
        outcome: bytes | V2Error
        try:
            if guarded and not request.unguarded:
                raise V2Error(V2Code.UNAUTHORIZED, b"Insufficient credentials")
            outcome = carry_out(self, request)
        except V2Error as error:
            outcome = error.with_traceback(None)  # a cycle would keep every parent path alive
            place += len(COUNTED)
        self.counts[place] += 1
        return encode_result(self.index, outcome, made=self._made)

    # --- operations: each returns its event, encoded ----------------------------------------------

    def _set(self, request: V2Request) -> bytes:
        _check_not_root(request.path)
        before = self._rows.node(request.path)
        if before is None and request.refresh:
            raise why_missing(self._rows, request.path)
        if before is not None and before.is_dir:
            raise V2Error(V2Code.NOT_A_FILE, request.path)
        return self._make(Action.SET, request, request.path, before)

    def _create(self, request: V2Request) -> bytes:
        _check_not_root(request.path)
        if self._rows.node(request.path) is not None:
            raise V2Error(V2Code.KEY_EXISTS, request.path)
        return self._make(Action.CREATE, request, request.path)

    def _create_in_order(self, request: V2Request) -> bytes:
        path = b"%b/%020d" % (request.path, self.index + 1)
        if self._rows.node(path) is not None:  # somebody has made it by that name
            raise V2Error(V2Code.KEY_EXISTS, path)
        return self._make(Action.CREATE, request, path)

    def _make(
        self, action: Action, request: V2Request, path: bytes, before: Node | None = None
    ) -> bytes:
        """Put a new node in its place, and the directories that it needs."""
        index = self.index + 1
        if before is None:
            for parent in self._missing_parents(path):
                self._rows.put(Node(parent, is_dir=True, value=b"", created=index, modified=index))
            self._made = True
        refreshed = before if request.refresh else None
        value = b"" if request.is_dir else request.value if refreshed is None else refreshed.value
        node = Node(path, request.is_dir, value, index, index, request.expires)
        self._rows.put(node)
        return self._note(Event(action, node, before, request.now, refreshed is not None))

    def _update(self, request: V2Request) -> bytes:
        _check_not_root(request.path)
        before = self._find(request.path)
        if before.is_dir and request.value:
            raise V2Error(V2Code.NOT_A_FILE, request.path)
        return self._change(Action.UPDATE, request, before)

    def _compare_and_swap(self, request: V2Request) -> bytes:
        _check_not_root(request.path)
        before = self._find_same(request)
        return self._change(Action.COMPARE_AND_SWAP, request, before)

    def _change(self, action: Action, request: V2Request, before: Node) -> bytes:
        """Give a node another value and another TTL. Of a directory reads show the old index."""
        path, is_dir, created, expires = before.path, before.is_dir, before.created, request.expires
        value = before.value if request.refresh else request.value
        after = Node(path, is_dir, value, created, self.index + 1, expires)
        shown = Node(path, is_dir, value, created, before.modified, expires) if is_dir else after
        self._rows.put(shown)
        return self._note(Event(action, after, before, request.now, request.refresh))

    def _delete(self, request: V2Request) -> bytes:
        _check_not_root(request.path)
        before = self._find(request.path)
        if before.is_dir and not request.recursive:
            if not request.is_dir:
                raise V2Error(V2Code.NOT_A_FILE, request.path)
            if self._rows.children(request.path, limit=1):
                raise V2Error(V2Code.DIRECTORY_NOT_EMPTY, request.path)
        return self._remove(Action.DELETE, before, request.now)

    def _compare_and_delete(self, request: V2Request) -> bytes:
        before = self._find_same(request)
        return self._remove(Action.COMPARE_AND_DELETE, before, request.now)

    def _remove(self, action: Action, before: Node, now: int) -> bytes:
        self._rows.remove(before)
        gone = Node(before.path, before.is_dir, b"", before.created, self.index + 1)
        return self._note(Event(action, gone, before, now))

    def expire(self, now: int) -> None:
        """Remove what is due, the earliest first."""
        for _ in range(EXPIRED_MAX):
            due = self._rows.next_expiry()
            if due is None or due[0] > now:
                return
            node = self._rows.node(due[1])
            assert node is not None
            self._remove(Action.EXPIRE, node, now)
            self.counts[-1] += 1

    def _note(self, event: Event) -> bytes:
        """Keep an event; return it as it is kept."""
        self.index = event.node.modified
        data = kept_event(event)
        kind = REFRESH if event.refresh else REMOVED_DIRECTORY if event.removes_directory else 0
        self._rows.add_event(self.index, event.node.path, kind, data)
        return data

    # --- the way to a node ------------------------------------------------------------------------

    def _find(self, path: bytes) -> Node:
        """Return the node at a path. Raises V2Error."""
        if not path:
            return ROOT
        node = self._rows.node(path)
        if node is None:
            raise why_missing(self._rows, path)
        return node

    def _find_same(self, request: V2Request) -> Node:
        """Return a file that is as the request wants it. Raises V2Error."""
        node = self._find(request.path)
        if node.is_dir:
            raise V2Error(V2Code.NOT_A_FILE, request.path)
        faults = []
        if request.prev_value and request.prev_value != node.value:
            faults.append(b"[%b != %b]" % (request.prev_value, node.value))
        if request.prev_index and request.prev_index != node.modified:
            faults.append(b"[%d != %d]" % (request.prev_index, node.modified))
        if faults:
            raise V2Error(V2Code.COMPARE_FAILED, b" ".join(faults))
        return node

    def _missing_parents(self, path: bytes) -> list[bytes]:
        """Return the directories that are not there, the upper ones first. Raises V2Error."""
        found = []
        for parent in _parents(path):
            node = self._rows.node(parent)
            if node is not None:
                if not node.is_dir:
                    raise V2Error(V2Code.NOT_A_DIRECTORY, parent)
                break
            found.append(parent)
        return found[::-1]


def why_missing(reads: Reads, path: bytes) -> V2Error:
    """Return what is wrong with a path without a node: its first part missing, or a file on it."""
    for parent in reversed(_parents(path)):
        node = reads.node(parent)
        if node is None:
            return V2Error(V2Code.KEY_NOT_FOUND, parent)
        if not node.is_dir:
            return V2Error(V2Code.NOT_A_DIRECTORY, parent)
    return V2Error(V2Code.KEY_NOT_FOUND, path)


def _parents(path: bytes) -> list[bytes]:
    """Return the directories above a path, the nearest first, without the root."""
    found = []
    while path := path[: path.rindex(b"/")]:
        found.append(path)
    return found


def _check_not_root(path: bytes) -> None:
    if not path:
        raise V2Error(V2Code.ROOT_READ_ONLY, b"/")


_OPERATIONS: Final = {
    Verb.SET: (COUNTED.index(Action.SET), Tree._set),
    Verb.CREATE: (COUNTED.index(Action.CREATE), Tree._create),
    Verb.CREATE_IN_ORDER: (COUNTED.index(Action.CREATE), Tree._create_in_order),
    Verb.UPDATE: (COUNTED.index(Action.UPDATE), Tree._update),
    Verb.COMPARE_AND_SWAP: (COUNTED.index(Action.COMPARE_AND_SWAP), Tree._compare_and_swap),
    Verb.DELETE: (COUNTED.index(Action.DELETE), Tree._delete),
    Verb.COMPARE_AND_DELETE: (COUNTED.index(Action.COMPARE_AND_DELETE), Tree._compare_and_delete),
}
"""By verb: the place in `counts`, and what it does."""
_AT_PATH: Final = frozenset(_OPERATIONS) - {Verb.CREATE_IN_ORDER}
"""Verbs that begin with the node at their path."""
