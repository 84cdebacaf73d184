"""Tests two lock clients against a real member, which the `shared_member` fixture provides.

pytest examples/lock               # the buggy lock's failures are expected
pytest examples/lock --runxfail    # shows them
"""

import buggy_lock
import fixed_lock
import pytest
from etcd_json import Etcd

KEY = "/locks/nightly-job"
HAS_THE_BUG = pytest.mark.xfail(strict=True, raises=AssertionError, reason="the buggy lock")
BOTH_LOCKS = pytest.mark.parametrize(
    "lock",
    [
        pytest.param(buggy_lock.Lock, id="buggy", marks=HAS_THE_BUG),
        pytest.param(fixed_lock.Lock, id="fixed"),
    ],
)


@pytest.mark.parametrize("lock", [buggy_lock.Lock, fixed_lock.Lock], ids=["buggy", "fixed"])
def test_lock_is_exclusive_without_faults(shared_member, lock):
    etcd = Etcd(shared_member.endpoint)
    alice, bob = lock(etcd, KEY, "alice"), lock(etcd, KEY, "bob")

    assert alice.try_acquire()
    assert not bob.try_acquire()
    alice.release()
    assert bob.try_acquire()


@BOTH_LOCKS
def test_client_knows_that_it_holds_the_lock_after_a_lost_response(shared_member, lock):
    etcd = Etcd(shared_member.endpoint)
    alice = lock(etcd, KEY, "alice")

    with shared_member.faults.lose_response("Txn", prefix="/locks/", count=1):
        acquired = alice.try_acquire()

    assert etcd.get(KEY) == "alice"
    assert acquired, "alice holds the lock but does not know it, so the job never runs"


@BOTH_LOCKS
def test_late_release_does_not_free_the_next_holders_lock(shared_member, lock):
    etcd = Etcd(shared_member.endpoint)
    alice, bob, carol = (lock(etcd, KEY, name) for name in ("alice", "bob", "carol"))
    assert alice.try_acquire()

    shared_member.faults.expire_lease(prefix="/locks/")  # as if alice had paused for a minute
    assert bob.try_acquire()
    alice.release()

    assert not carol.try_acquire(), "bob and carol both hold the lock"
