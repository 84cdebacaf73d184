// A scene is a closed loop: each worker repeats one operation as soon as its last one has ended.

package main

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

var (
	operation  = flag.String("op", "put", "what each worker repeats; see `operations`")
	workers    = flag.Int("workers", 1, "operations in flight")
	seconds    = flag.Float64("seconds", 1, "no operation starts after this time")
	keySet     = flag.String("set", "small", "the keys to use: pods, or any other name for a flat prefix")
	keyCount   = flag.Int("keys", 100_000, "number of keys in the set")
	valueBytes = flag.Int("bytes", 256, "size of a written value")
	limit      = flag.Int("limit", 0, "keys in a range, a page or a transaction; 0 is all of a range")
	writeRate  = flag.Int("writes", 0, "puts of random keys per second, beside the workers")
	rest       = flag.Duration("rest", 0, "a worker's pause after each operation")
)

const (
	namespaces       = 200
	workersPerClient = 34
	keysPerUpdater   = 20
)

type worker struct {
	client *etcd.Client
	number int
}

// operations maps each name to a function that prepares a worker and returns its operation.
var operations = map[string]func(worker) func() error{
	"put": putOne, "get": getOne, "range": getRange, "update": updateOne, "txn": putMany, "mixed": mixed,
	"namespace": listNamespace, "list": listAll(), "keys": listAll(etcd.WithKeysOnly()),
	"count": listAll(etcd.WithCountOnly()), "pages": listInPages,
	"lock": lockAndUnlock, "register": register,
	"sorted": listAll(etcd.WithSort(etcd.SortByModRevision, etcd.SortDescend)),
	"modest": renewAndPublish, "fanout": putWatched, "replay": replayHistory, "churn": fillAndDelete,
	"renew": renewLease, "guarded": putIfUnchanged,
}

func setPrefix() string {
	if *keySet == "pods" {
		return "/registry/pods/"
	}
	return "/" + *keySet + "/"
}

func namespacePrefix(number int) string {
	return fmt.Sprintf("%sns-%03d/", setPrefix(), number%namespaces)
}

func keyName(number int) string {
	if *keySet == "pods" {
		return fmt.Sprintf("%spod-%06d", namespacePrefix(number), number)
	}
	return fmt.Sprintf("%s%08d", setPrefix(), number)
}

func randomKey() string { return keyName(rand.IntN(*keyCount)) }

var randomBytes = sync.OnceValue(func() string {
	pool := make([]byte, *valueBytes+1<<20)
	_, err := rand.NewChaCha8([32]byte{}).Read(pool)
	check(err)
	return string(pool)
})

// randomValue returns incompressible bytes without allocating.
func randomValue() string {
	return randomBytes()[rand.IntN(1<<20):][:*valueBytes]
}

func (w worker) get(key string, options ...etcd.OpOption) error {
	_, err := w.client.Get(background, key, options...)
	return err
}

func putOne(w worker) func() error {
	return func() error {
		_, err := w.client.Put(background, randomKey(), randomValue())
		return err
	}
}

func getOne(w worker) func() error {
	return func() error { return w.get(randomKey()) }
}

// getRange reads `limit` neighbouring keys of a flat set.
func getRange(w worker) func() error {
	return func() error {
		first := rand.IntN(max(1, *keyCount-*limit))
		return w.get(keyName(first), etcd.WithRange(keyName(first+*limit)))
	}
}

// updateOne writes as a Kubernetes API server does: put if the key's revision is the known one,
// and otherwise get the key and try again. A worker's first write to each of its keys conflicts.
func updateOne(w worker) func() error {
	var revisions [keysPerUpdater]int64
	return func() error {
		slot := rand.IntN(keysPerUpdater)
		key := keyName((slot**workers + w.number) % *keyCount)
		for {
			written, revision, err := writeIf(background, w.client, key, revisions[slot], etcd.OpPut(key, randomValue()))
			revisions[slot] = revision
			if written || err != nil {
				return err
			}
		}
	}
}

func putMany(w worker) func() error {
	return func() error {
		first, stride := rand.IntN(*keyCount), max(1, *keyCount/max(1, *limit))
		puts := make([]etcd.Op, *limit)
		for i := range puts {
			puts[i] = etcd.OpPut(keyName((first+i*stride)%*keyCount), randomValue())
		}
		_, err := w.client.Txn(background).Then(puts...).Commit()
		return err
	}
}

// mixed is 55 % updates, 43 % gets and 2 % lists of a namespace.
func mixed(w worker) func() error {
	update, get, list := updateOne(w), getOne(w), listNamespace(w)
	return func() error {
		percent := rand.IntN(100)
		if percent < 2 {
			return list()
		}
		if percent < 45 {
			return get()
		}
		return update()
	}
}

func listNamespace(w worker) func() error {
	return func() error { return w.get(namespacePrefix(rand.IntN(namespaces)), etcd.WithPrefix()) }
}

func listAll(options ...etcd.OpOption) func(worker) func() error {
	return func(w worker) func() error {
		all := append([]etcd.OpOption{etcd.WithPrefix(), etcd.WithLimit(int64(*limit))}, options...)
		return func() error { return w.get(setPrefix(), all...) }
	}
}

// listInPages writes another key after the first page, so that the other pages are read at a past
// revision, as they are in a store that is in use.
func listInPages(w worker) func() error {
	return func() error {
		found, err := readPages(background, w.client, setPrefix(), *limit, func() error {
			_, err := w.client.Put(background, "/other", "")
			return err
		})
		if err == nil && found != *keyCount {
			return fmt.Errorf("the pages held %d keys, not %d", found, *keyCount)
		}
		return err
	}
}

func lockAndUnlock(w worker) func() error {
	session, err := concurrency.NewSession(w.client, concurrency.WithTTL(10))
	check(err)
	mutex := concurrency.NewMutex(session, "/lock")
	return func() error {
		if err := mutex.Lock(background); err != nil {
			return err
		}
		return mutex.Unlock(background)
	}
}

// register is a service's life in a registry: grant a lease, put a key on it, revoke it.
func register(w worker) func() error {
	return func() error {
		lease, err := w.client.Grant(background, 60)
		if err != nil {
			return err
		}
		key := fmt.Sprintf("/services/%x", lease.ID)
		if _, err = w.client.Put(background, key, randomValue(), etcd.WithLease(lease.ID)); err != nil {
			return err
		}
		_, err = w.client.Revoke(background, lease.ID)
		return err
	}
}

func fillScenes() any {
	put := func(number int) etcd.Op { return etcd.OpPut(keyName(number), randomValue()) }
	putAll(connect(), *keyCount, *valueBytes, put, func(int, int64) {})
	return map[string]int{"keys": *keyCount}
}

// keepWriting does not wait for answers, so that a busy server gets as many puts as an idle one.
func keepWriting(client *etcd.Client) {
	put := putOne(worker{client: client})
	for due := time.Now(); ; due = due.Add(time.Second / time.Duration(*writeRate)) {
		time.Sleep(time.Until(due))
		go func() { check(put()) }()
	}
}

// runScene ends the program at the first failed operation: such a run measures nothing.
func runScene() any {
	prepare := operations[*operation]
	if prepare == nil {
		check(fmt.Errorf("there is no operation %q", *operation))
	}
	clients := make([]*etcd.Client, 1+*workers/workersPerClient)
	for i := range clients {
		clients[i] = connect()
	}
	if *operation == "update" || *operation == "mixed" {
		changes := clients[0].Watch(background, setPrefix(), etcd.WithPrefix(), etcd.WithPrevKV())
		go func() {
			for response := range changes {
				check(response.Err())
			}
		}()
	}
	var steps []func() error
	for number := range *workers {
		steps = append(steps, prepare(worker{clients[number%len(clients)], number}))
	}
	randomBytes()
	if *writeRate > 0 {
		go keepWriting(connect())
	}

	var took latencies
	var running sync.WaitGroup
	start := time.Now()
	for _, step := range steps {
		running.Go(func() {
			for began := start; began.Sub(start).Seconds() < *seconds; began = time.Now() {
				check(step())
				took.add(time.Since(began))
				time.Sleep(*rest)
			}
		})
	}
	running.Wait()
	elapsed := time.Since(start).Seconds()
	return struct {
		summary
		Rate float64 `json:"ops_per_second"`
		Lost int64   `json:"lost_leases"`
	}{took.summary(), float64(len(took.all)) / elapsed, lostLeases.Load()}
}
