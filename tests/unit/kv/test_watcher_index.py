"""The index of watchers against a plain list, while it grows and shrinks through many rebuilds."""

from random import Random

import pytest

from trouped.kv import watch
from trouped.kv.store import HistoryRow
from trouped.kv.watch import NO_PUT, PREV_KV, Watcher, WatcherIndex, fragments

KEYS = [bytes([number]) for number in range(1, 61)]


def random_watcher(chance):
    at = chance.randrange(50)
    end = chance.choices((KEYS[at] + b"\0", None, KEYS[at + chance.randint(1, 9)]), (2, 1, 8))[0]
    return Watcher(None, 0, (KEYS[at], end), options=chance.choice((0, PREV_KV, PREV_KV | NO_PUT)))


def check(index, inside, key):
    expected = {}
    for one in inside:
        if one.key <= key and (one.end is None or key < one.end):
            expected.setdefault((one.key, one.end), []).append(one)
    for group in index.match(key):
        watchers = expected.pop((group.begin, group.end))
        assert {options: list(members) for options, members in group.members.items()} == {
            one.options: [w for w in watchers if w.options == one.options] for one in watchers
        }
        wanting = sum(one.options != 0 for one in watchers)
        assert (group.size, group.wants_previous, group.events) == (len(watchers), wanting, [])
    assert not expected


def test_each_group_is_found_once_with_its_counts_and_none_is_left_behind():
    chance, index, inside = Random(1), WatcherIndex(), []
    for size in (150, 20, 100, 0):
        while len(inside) != size:
            if not inside or chance.random() < (0.8 if len(inside) < size else 0.2):
                inside.append(random_watcher(chance))
                index.add(inside[-1])
            else:
                gone = inside.pop(chance.randrange(len(inside)))
                index.remove(gone)
                assert gone.index is None
            for key in chance.sample(KEYS, 4):
                check(index, inside, key)
        for key in KEYS:
            check(index, inside, key)
        assert (set(index), len(index)) == (set(inside), size)
    assert not index._edges
    assert len(index._tree) + len(index._recent) <= 16


def test_a_search_examines_few_ranges_and_rebuilds_are_rare(monkeypatch):
    examined, rebuilt = [], []
    holds, rebuild = watch._holds, WatcherIndex._rebuild
    monkeypatch.setattr(watch, "_holds", lambda *a: examined.append(a) or holds(*a))
    monkeypatch.setattr(WatcherIndex, "_rebuild", lambda i: rebuilt.append(len(i)) or rebuild(i))
    index = WatcherIndex()
    watchers = [Watcher(None, 0, (b"%03d" % n, b"%03d" % (n + 1))) for n in range(128)]
    for watcher in watchers:
        index.add(watcher)

    for watcher in watchers:
        examined.clear()
        assert len(index.match(watcher.key)) == 1
        assert len(examined) <= 8
    for watcher in watchers:
        index.remove(watcher)
    assert rebuilt == [17, 34, 52, 70, 89, 108, 128, 55, 19, 1]


@pytest.mark.parametrize(("count", "is_cached"), [(16, True), (17, False)])
def test_only_short_results_are_cached(count, is_cached):
    index = WatcherIndex()
    for key in KEYS[:count]:
        index.add(Watcher(None, 0, (key, None)))

    assert (index.match(b"y") is index.match(b"z")) == is_cached


@pytest.mark.parametrize(("end", "count"), [(b"a\0", 1), (b"b", 2), (None, 2)])
def test_rows_are_filtered_in_advance_only_if_no_range_is_watched(end, count):
    index, rows = WatcherIndex(), [HistoryRow(1, key, 0, 2, 1, 0, b"") for key in (b"a", b"x")]
    index.add(Watcher(None, 0, (b"a", end)))

    assert index.candidates(rows) == rows[:count]


def test_a_watcher_is_in_at_most_one_index():
    watcher = Watcher(None, 0, (b"a", None))
    WatcherIndex().add(watcher)

    with pytest.raises(AssertionError, match=r"(?m)^a watcher is in one index only$"):
        WatcherIndex().add(watcher)
    with pytest.raises(AssertionError, match=r"(?m)^the watcher is not in this index$"):
        WatcherIndex().remove(watcher)


def test_a_watcher_begins_at_its_start_with_a_notification_due_if_it_wants_one():
    def state(**options):
        one = Watcher("sink", 7, (b"a", None), **options)
        assert (one.sink, one.id, one.options) == ("sink", 7, 0)
        return one.start, one.next, one.fragment, one.wants_progress, one.progress

    assert state() == (0, 0, False, False, False)
    assert state(start=5, fragment=True, wants_progress=True) == (5, 5, True, True, True)


@pytest.mark.parametrize(("limit", "lengths"), [(19, [2, 2, 2]), (20, [3, 3])])
def test_a_fragment_with_its_overhead_is_shorter_than_the_limit(limit, lengths):
    assert [len(part) for part in fragments([b"abc"] * 6, 10, limit)] == lengths
