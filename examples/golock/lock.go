// Package golock is a small lock client with a bug, and its fix.
package golock

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Lock is held while Key exists with Lease. Each contender has its own lease.
type Lock struct {
	Client *clientv3.Client
	Key    string
	Lease  clientv3.LeaseID
}

// TryLock takes the lock if it is free, and reports whether this contender holds it.
func (l Lock) TryLock(ctx context.Context) (bool, error) {
	response, err := l.Client.Txn(ctx).
		If(clientv3.Compare(clientv3.CreateRevision(l.Key), "=", 0)).
		Then(clientv3.OpPut(l.Key, "", clientv3.WithLease(l.Lease))).
		Else(clientv3.OpGet(l.Key)).
		Commit()
	if err != nil {
		return false, err
	}
	return response.Succeeded ||
		response.Responses[0].GetResponseRange().Kvs[0].Lease == int64(l.Lease), nil
}

// BuggyUnlock looks safe to retry. But a call that timed out may have been
// applied, and its retry then deletes the key of the next holder.
func (l Lock) BuggyUnlock(ctx context.Context) error {
	_, err := l.Client.Delete(ctx, l.Key)
	return err
}

// Unlock deletes the key only while it belongs to this contender.
func (l Lock) Unlock(ctx context.Context) error {
	_, err := l.Client.Txn(ctx).
		If(clientv3.Compare(clientv3.LeaseValue(l.Key), "=", l.Lease)).
		Then(clientv3.OpDelete(l.Key)).
		Commit()
	return err
}
