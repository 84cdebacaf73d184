package golock

import (
	"flag"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var buggy = flag.Bool("buggy", false, "test BuggyUnlock instead of Unlock")

func TestRetriedUnlockKeepsTheNextHoldersLock(t *testing.T) {
	unlock := Lock.Unlock
	if *buggy {
		unlock = Lock.BuggyUnlock
	}
	box := startSandbox(t)
	client, err := clientv3.New(clientv3.Config{Endpoints: box.Endpoints})
	check(t, err)
	defer client.Close()
	contend := func() (Lock, bool) {
		lease, err := client.Grant(t.Context(), 600)
		check(t, err)
		lock := Lock{client, "/locks/job", lease.ID}
		held, err := lock.TryLock(t.Context())
		check(t, err)
		return lock, held
	}
	first, _ := contend()

	lost := box.call(t, "POST", "/faults",
		`{"verb": "lose-response", "prefix": "/locks/", "count": 1, "for": 600}`)
	if unlock(first, t.Context()) == nil || box.call(t, "GET", "/faults/"+lost.ID, "").Hits != 1 {
		t.Fatal("the fault did not hit the unlock")
	}
	if _, held := contend(); !held {
		t.Fatal("the unlock was not applied")
	}
	check(t, unlock(first, t.Context())) // the retry

	if _, held := contend(); held {
		t.Fatal("two contenders hold the lock")
	}
}
