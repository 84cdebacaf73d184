// The requests of K(N). The load is an open loop: a request is sent when it is due, whether or not
// earlier ones have been answered.

package main

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
)

const (
	writesInFlightMax = 3 * 200 // an API server's default --max-mutating-requests-inflight
	requestTimeout    = 30 * time.Second
	podStep           = 200 * time.Millisecond
)

type kubeLoad struct {
	ctx     context.Context
	nodes   int
	servers []*apiServer
	objects map[kind][]object
	created atomic.Int64 // numbers the pods and events of the run
	seats   chan struct{}

	writes, gets, delays, others samples
	lateness                     latencies // of the generator's own timers

	leaseMutex sync.Mutex
	lease      etcd.LeaseID
	leaseUses  int
	leaseUntil time.Duration
}

func (l *kubeLoad) client(of kind) *etcd.Client {
	return l.servers[rand.IntN(len(l.servers))].clientFor(of)
}

// repeat starts work at a steady rate until ctx ends. `running` counts the work that has not ended.
func (l *kubeLoad) repeat(ctx context.Context, running *sync.WaitGroup, perSecond float64, work func(number int, due time.Duration)) {
	interval := time.Duration(float64(time.Second) / perSecond)
	first := now() + rand.N(interval)
	running.Go(func() {
		for number := 0; ; number++ {
			due := first + time.Duration(number)*interval
			if !sleepUntil(ctx, due) {
				return
			}
			l.lateness.add(now() - due)
			running.Go(func() { work(number, due) })
		}
	})
}

// sleepUntil returns false if ctx ends first.
func sleepUntil(ctx context.Context, due time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(due - now()):
		return ctx.Err() == nil
	}
}

// request runs send with a timeout and records its latency, unless the end of the run cancels it.
func (l *kubeLoad) request(record *samples, due time.Duration, send func(context.Context) error) {
	ctx, cancel := context.WithTimeout(l.ctx, requestTimeout)
	defer cancel()
	if err := send(ctx); l.ctx.Err() == nil {
		record.add(due, err)
	}
}

// write performs an operation on the condition that the object has not changed. 2 % of the writes
// first compare with a wrong revision, as a controller with a stale cache does.
func (l *kubeLoad) write(target *object, due time.Duration, operation etcd.Op) {
	l.seats <- struct{}{}
	defer func() { <-l.seats }()
	l.request(&l.writes, due, func(ctx context.Context) error {
		client, known := l.client(target.kind), target.revision.Load()
		if rand.IntN(50) == 0 {
			known = 1
		}
		for {
			written, revision, err := writeIf(ctx, client, target.key(), known, operation)
			if known = revision; written || err != nil {
				target.revision.Store(known)
				return err
			}
		}
	})
}

func (l *kubeLoad) put(target *object, due time.Duration, options ...etcd.OpOption) {
	l.write(target, due, etcd.OpPut(target.key(), target.value(due), options...))
}

// renew returns work that updates the objects of a kind in turn.
func (l *kubeLoad) renew(of kind) func(int, time.Duration) {
	return func(number int, due time.Duration) { l.put(&l.objects[of][number%l.nodes], due) }
}

func (l *kubeLoad) newObject(of kind) *object {
	return &object{kind: of, number: len(l.objects[of]) + int(l.created.Add(1))}
}

// podLife creates a pod, updates it four times with an event for each, and deletes it.
func (l *kubeLoad) podLife(_ int, due time.Duration) {
	var reports sync.WaitGroup
	defer reports.Wait()
	pod := l.newObject(pods)
	l.put(pod, due)
	for step := range time.Duration(4) {
		due := due + (step+1)*podStep
		sleepUntil(l.ctx, due)
		reports.Go(func() { l.put(l.newObject(events), due, etcd.WithLease(l.eventLease())) })
		l.put(pod, due)
	}
	sleepUntil(l.ctx, due+5*podStep)
	l.write(pod, due+5*podStep, etcd.OpDelete(pod.key()))
}

// eventLease returns a one-hour lease, which is shared for 60 s or by 1,000 events.
func (l *kubeLoad) eventLease() etcd.LeaseID {
	l.leaseMutex.Lock()
	defer l.leaseMutex.Unlock()
	if l.leaseUses++; l.leaseUses > 1000 || now() > l.leaseUntil {
		l.request(&l.others, now(), func(ctx context.Context) error {
			granted, err := l.client(events).Grant(ctx, 3600)
			if err == nil {
				l.lease, l.leaseUses, l.leaseUntil = granted.ID, 1, now()+time.Minute
			}
			return err
		})
	}
	return l.lease
}

// get reads a pod, a node lease, a node or a ConfigMap.
func (l *kubeLoad) get(number int, due time.Duration) {
	from := l.objects[[]kind{pods, nodeLeases, nodes, configMaps}[number%4]]
	target := &from[rand.IntN(len(from))]
	l.request(&l.gets, due, func(ctx context.Context) error {
		_, err := l.client(target.kind).Get(ctx, target.key())
		return err
	})
}

// readFromCache is what an API server sends before it answers a list from its watch cache.
func (l *kubeLoad) readFromCache(number int, due time.Duration) {
	of := kinds[number%len(kinds)]
	l.request(&l.gets, due, func(ctx context.Context) error {
		client := l.client(of)
		if _, err := client.Get(ctx, of.prefix(), etcd.WithPrefix(), etcd.WithLimit(1)); err != nil {
			return err
		}
		return client.RequestProgress(ctx)
	})
}

func (l *kubeLoad) scanKeys(number int, due time.Duration) {
	of := kinds[number%len(kinds)]
	l.request(&l.others, due, func(ctx context.Context) error {
		_, err := l.client(of).Get(ctx, of.prefix(), etcd.WithPrefix(), etcd.WithKeysOnly())
		return err
	})
}

// compactEvery compacts to the revision of one interval before, until ctx ends.
func (l *kubeLoad) compactEvery(ctx context.Context, interval time.Duration, revision int64) {
	for due := now() + interval; sleepUntil(ctx, due); due += interval {
		l.request(&l.others, due, func(ctx context.Context) error {
			compacted, err := l.client(pods).Compact(ctx, revision)
			if err == nil {
				revision = compacted.Header.Revision
			}
			return err
		})
	}
}
