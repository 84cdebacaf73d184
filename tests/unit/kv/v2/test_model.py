"""Random batches of v2 requests against a model of etcd 3.4's store: results, events, counters."""

import json
from collections import Counter
from random import Random

import pytest

from tests.support.kv.driver import MemoryDriver
from trouped.kv.batch import Op, encode_batch
from trouped.kv.v2.errors import V2Code, V2Error
from trouped.kv.v2.request import V2Request, Verb, decode_result, encode_request
from trouped.kv.v2.rows import REFRESH, REMOVED_DIRECTORY
from trouped.kv.v2.text import time_text

SECOND = 10**9
COUNTED = ("set", "delete", "update", "create", "compareAndSwap", "compareAndDelete")
ACTIONS = {
    Verb.SET: "set",
    Verb.CREATE: "create",
    Verb.CREATE_IN_ORDER: "create",
    Verb.UPDATE: "update",
    Verb.COMPARE_AND_SWAP: "compareAndSwap",
    Verb.DELETE: "delete",
    Verb.COMPARE_AND_DELETE: "compareAndDelete",
}


def require(condition, code, cause):
    if not condition:
        raise V2Error(code, cause.encode())


class Model:
    """Keeps each node as its JSON object. `now` and `expiries` are in seconds."""

    def __init__(self):
        self.nodes, self.expiries, self.events = {"": {"dir": True}}, {}, {}
        self.index, self.now, self.counts = 3, 1, Counter()

    def apply(self, request):
        """Return the index, the result code, and the event or the cause of the error."""
        action = ACTIONS[request.verb]
        try:
            event = self._change(action, request)
        except V2Error as error:
            self.counts["failed " + action] += 1
            return self.index, error.code, error.cause
        return self.index, int("prevNode" not in event), event

    def expire(self):
        while due := [(t, *p.rpartition("/")) for p, t in self.expiries.items() if t <= self.now]:
            self._remove("expire", "".join(min(due)[1:]))

    def _change(self, action, request):
        path = request.path.decode()
        if request.verb is Verb.CREATE_IN_ORDER:
            path += f"/{self.index + 1:020}"
        require(path or action == "compareAndDelete", V2Code.ROOT_READ_ONLY, "/")
        parents = [path[:at] for at, letter in enumerate(path) if letter == "/"]
        may_create = action == "create" or (action == "set" and not request.refresh)
        for one in (*parents, path):
            require(one in self.nodes or may_create, V2Code.KEY_NOT_FOUND, one)
            is_file = "value" in self.nodes.get(one, {})
            require(one == path or not is_file, V2Code.NOT_A_DIRECTORY, one)
        if path in self.nodes:
            self._check(action, request, path)
        if action in ("delete", "compareAndDelete"):
            return self._remove(action, path)
        indexes = {"modifiedIndex": self.index + 1, "createdIndex": self.index + 1}
        for one in parents:
            self.nodes.setdefault(one, {"key": one, "dir": True} | indexes)
        return self._write(action, request, {"key": path} | indexes)

    def _check(self, action, request, path):
        node = self.nodes[path]
        require(action != "create", V2Code.KEY_EXISTS, path)
        if "dir" in node:
            allowed = {"update": not request.value, "delete": request.is_dir or request.recursive}
            require(allowed.get(action), V2Code.NOT_A_FILE, path)
            if action == "delete" and not request.recursive:
                require(self._subtree(path) == [path], V2Code.DIRECTORY_NOT_EMPTY, path)
        elif action.startswith("compare"):
            wanted = {"value": request.prev_value.decode(), "modifiedIndex": request.prev_index}
            faults = [f"[{v} != {node[k]}]" for k, v in wanted.items() if v and v != node[k]]
            require(not faults, V2Code.COMPARE_FAILED, " ".join(faults))

    def _write(self, action, request, node):
        path, replaces = node["key"], action in ("set", "create")
        old = self._shown(self.nodes[path]) if path in self.nodes else {}
        refreshes = bool(old) and request.refresh
        if request.is_dir if replaces else "dir" in old:
            node["dir"] = True
        else:
            node["value"] = old["value"] if refreshes else request.value.decode()
        if not replaces:
            node["createdIndex"] = old["createdIndex"]
        if "dir" not in old:
            self.nodes[path] = node
        self.expiries.pop(path, None)
        if request.expires:
            self.expiries[path] = request.expires // SECOND
        return self._record(action, self._shown(node), old, REFRESH * refreshes)

    def _remove(self, action, path):
        old = self._shown(self.nodes[path])
        for one in self._subtree(path):
            del self.nodes[one]
            self.expiries.pop(one, None)
        node = {name: old[name] for name in ("key", "dir", "createdIndex") if name in old}
        node["modifiedIndex"] = self.index + 1
        return self._record(action, node, old, REMOVED_DIRECTORY * ("dir" in old))

    def _subtree(self, path):
        return [one for one in self.nodes if f"{one}/".startswith(f"{path}/")]

    def _shown(self, node):
        if not (expiry := self.expiries.get(node["key"])):
            return node
        ttl = {"ttl": expiry - self.now} if expiry != self.now else {}
        return node | ttl | {"expiration": time_text(expiry * SECOND)}

    def _record(self, action, node, old, kind):
        self.index += 1
        self.counts[action] += 1
        event = {"action": action, "node": node} | ({"prevNode": old} if old else {})
        self.events[self.index] = node["key"].encode(), kind, event
        return event


def random_request(chance, model):
    path = b"".join(chance.choices((b"/a", b"/b"), k=chance.choice((0, 1, 1, 1, 2, 2, 2, 3))))
    fields = {"now": model.now * SECOND, "value": chance.choice((b"", b"1", b"2"))}
    modified = model.nodes.get(path.decode(), {}).get("modifiedIndex", 1)
    options = dict.fromkeys(("is_dir", "recursive", "refresh"), True) | {
        "expires": (model.now + chance.randrange(4)) * SECOND,
        "prev_value": b"1",
        "prev_index": modified + chance.randint(-1, 1),
    }
    fields |= dict(chance.sample(list(options.items()), chance.randrange(4)))
    return V2Request(chance.choice([*Verb, *[Verb.SET] * 3, Verb.DELETE]), path, **fields)


@pytest.mark.parametrize("seed", range(2))
def test_random_batches_have_the_models_results(seed):
    chance, model, driver = Random(seed), Model(), MemoryDriver()
    for _ in range(200):
        model.now += 1
        requests = [random_request(chance, model) for _ in range(chance.randint(1, 8))]
        ops, datas = bytes([Op.V2] * len(requests)), [*map(encode_request, requests)]

        (applied,) = driver.entries(encode_batch(0, 0, 0, ops, datas))

        for request, result in zip(requests, applied.results, strict=True):
            if request.verb is Verb.SYNC:
                model.expire()
                assert result == 1
            else:
                index, code, rest = decode_result(result[1])
                found = index, code, rest if code > 1 else json.loads(rest)
                assert found == model.apply(request), request
        if chance.random() < 0.3:
            driver.restart()
        names = [*COUNTED, *(f"failed {action}" for action in COUNTED), "expire"]
        assert driver.machine.v2_counts == [model.counts[name] for name in names]
        assert driver.machine.v2 == (model.index, min(model.expiries.values(), default=0) * SECOND)
    stored = driver.store.v2_rows()._data().events
    assert {n: (*event[:2], json.loads(event[2])) for n, event in stored.items()} == model.events
