// The operations of ../../neighbours.py: a modest client, and the greedy ones that scenes.go lacks.

package main

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	etcd "go.etcd.io/etcd/client/v3"
)

const (
	leaseSeconds      = 3
	watchersPerWorker = 50
	churnTransactions = 50
)

var lostLeases atomic.Int64

// renewAndPublish renews a short lease, puts a key, waits for its event, and reads it back.
func renewAndPublish(w worker) func() error {
	const key = "/modest"
	changes := w.client.Watch(background, key, etcd.WithCreatedNotify())
	<-changes
	lease, err := w.client.Grant(background, leaseSeconds)
	check(err)
	return func() error {
		if _, err := w.client.KeepAliveOnce(background, lease.ID); err != nil {
			lostLeases.Add(1)
			if lease, err = w.client.Grant(background, leaseSeconds); err != nil {
				return err
			}
		}
		if _, err := w.client.Put(background, key, ""); err != nil {
			return err
		}
		return errors.Join(awaitEvents(changes, 1), w.get(key))
	}
}

func awaitEvents(changes etcd.WatchChan, count int) error {
	for response := range changes {
		count -= len(response.Events)
		if count <= 0 || response.Err() != nil {
			return response.Err()
		}
	}
	return fmt.Errorf("the watch ended %d events early", count)
}

func putWatched(w worker) func() error {
	for range watchersPerWorker {
		changes := w.client.Watch(background, setPrefix(), etcd.WithPrefix())
		go func() { check(awaitEvents(changes, 1<<62)) }()
	}
	return putOne(w)
}

// replayHistory reads the first `limit` events of the key set.
func replayHistory(w worker) func() error {
	return func() error {
		ctx, cancel := context.WithCancel(background)
		defer cancel()
		changes := w.client.Watch(ctx, setPrefix(), etcd.WithPrefix(), etcd.WithRev(1))
		return awaitEvents(changes, min(*limit, *keyCount))
	}
}

// fillAndDelete creates keys in transactions of `limit` puts, and then deletes them all at once.
func fillAndDelete(w worker) func() error {
	prefix := fmt.Sprintf("/churn-%d/", w.number)
	return func() error {
		var puts []etcd.Op
		for number := range churnTransactions * *limit {
			puts = append(puts, etcd.OpPut(fmt.Sprint(prefix, number), randomValue()))
			if len(puts) == *limit {
				if _, err := w.client.Txn(background).Then(puts...).Commit(); err != nil {
					return err
				}
				puts = nil
			}
		}
		_, err := w.client.Delete(background, prefix, etcd.WithPrefix())
		return err
	}
}

// putIfUnchanged is a small request with much work: it compares every key of the set.
func putIfUnchanged(w worker) func() error {
	unchanged := etcd.Compare(etcd.ModRevision(setPrefix()), "<", 1<<62).WithPrefix()
	return func() error {
		_, err := w.client.Txn(background).If(unchanged).Then(etcd.OpPut("/guarded", "")).Commit()
		return err
	}
}

// renewLease sends `limit` keep-alives on a stream before it reads their responses.
func renewLease(w worker) func() error {
	lease, err := w.client.Grant(background, 60)
	check(err)
	stream, err := pb.NewLeaseClient(w.client.ActiveConnection()).LeaseKeepAlive(background)
	check(err)
	return func() error {
		for range *limit {
			if err := stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(lease.ID)}); err != nil {
				return err
			}
		}
		for range *limit {
			if _, err := stream.Recv(); err != nil {
				return err
			}
		}
		return nil
	}
}
