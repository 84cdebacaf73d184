// K(N) is an estimate of the load that a Kubernetes cluster of N nodes puts on its store. Three API
// servers send it to three members over mTLS. Each has 60 connections and 60 watches with `prev_kv`.
//
// | Objects | Count | Size | Writes per second |
// |---|---:|---:|---|
// | node leases | N | 0.5 KB | N/10 |
// | nodes | N | 10 KB | N/300 |
// | pods | 30 N | 10 KB; 1 % have 70 KB | N/50 lives: create, four updates, delete |
// | events, on shared leases | grows | 0.7 KB | four per pod life |
// | configuration | 4 N | 2 KB | none |
//
// Every write is a transaction that compares a revision, and 2 % of them conflict. The reads are N/5
// gets and ten ranges with limit 1 per second, and a scan of all keys every minute. History is
// compacted every five minutes. After a steady period of 30 minutes, the load continues through a list
// of all pods, a backup, a minute of tenfold pod churn, and the kill of the leader.
//
// A trial passes if no event is lost and the list takes at most 30 s. Outside the burst, the p99 of
// writes, gets and watch delay must be at most 100 ms, counted from when a request was due. Until the
// kill, no request may fail and the store may not stall for 2 s.
//
// The search shortens the steady period, the burst and the compaction interval to a tenth, so less
// history accumulates than in a full run (`--time-scale 1`). Requests during the list, the backup and
// the failover count in the percentiles by their share of a full run.
//
// The program prints {"phase": NAME} when a
// phase begins. After "kill", the caller must kill the leader and then write a line to stdin.

package main

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"sync"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
)

var (
	nodeCount = flag.Int("nodes", 100, "N")
	timeScale = flag.Float64("time-scale", 1, "multiplies the run's length, the burst and the compaction interval")
	p99Limit  = flag.Float64("p99-limit", 100, "end the run after a steady period with a higher p99, in ms")
)

const never = time.Duration(math.MaxInt64)

type kubeResult struct {
	WriteP99    float64 `json:"write_p99_ms"`
	GetP99      float64 `json:"get_p99_ms"`
	WatchP99    float64 `json:"watch_p99_ms"`
	Stall       float64 `json:"stall_ms"`
	Errors      int     `json:"errors"`
	FirstError  string  `json:"first_error"`
	LostEvents  int     `json:"lost_events"`
	Writes      float64 `json:"writes_per_second"`
	List        float64 `json:"list_seconds"`
	Backup      float64 `json:"backup_seconds"`
	Failover    float64 `json:"failover_ms"`
	LatenessP99 float64 `json:"lateness_p99_ms"`
	Complete    bool    `json:"complete"`
}

type kubeRun struct {
	kubeLoad
	result        kubeResult
	steady, burst span
	killed        time.Duration
}

func scaled(full time.Duration) time.Duration { return time.Duration(float64(full) * *timeScale) }

func announce(phase string) { emit(map[string]string{"phase": phase}) }

func runKube() any {
	ctx, stop := context.WithCancel(background)
	run := &kubeRun{killed: never}
	run.ctx, run.nodes, run.seats = ctx, *nodeCount, make(chan struct{}, writesInFlightMax)
	filled := run.fill()
	for range 3 {
		run.servers = append(run.servers, newAPIServer(filled+1, &run.delays))
	}
	time.Sleep(time.Second) // the servers finish writing the fill
	run.runSteady(filled)
	if run.measure(); max(run.result.WriteP99, run.result.GetP99, run.result.WatchP99) <= *p99Limit {
		run.result.List = run.once("list", run.listPods)
		run.result.Backup = run.once("backup", run.backUp)
		run.runBurst()
		run.result.Complete = run.killLeader()
	}
	stop()
	if run.measure(); run.result.Complete {
		run.countLostEvents(filled + 1)
	}
	return run.result
}

// fill writes the objects that exist at the start, and returns the store's revision.
func (r *kubeRun) fill() int64 {
	client := connect()
	defer client.Close()
	r.objects = map[kind][]object{}
	for _, of := range kinds {
		objects := make([]object, of.perNode*r.nodes)
		r.objects[of] = objects
		putAll(client, len(objects), of.bytes, func(number int) etcd.Op {
			objects[number].kind, objects[number].number = of, number
			return etcd.OpPut(objects[number].key(), objects[number].value(0))
		}, func(number int, revision int64) { objects[number].revision.Store(revision) })
	}
	response, err := client.Get(background, "/none")
	check(err)
	return response.Header.Revision
}

// runSteady starts the load, and returns when the steady period is over. The load continues.
func (r *kubeRun) runSteady(revision int64) {
	announce("steady")
	length, n := scaled(30*time.Minute), float64(r.nodes)
	r.steady = span{now(), now() + length}
	var running sync.WaitGroup
	r.repeat(r.ctx, &running, n/10, r.renew(nodeLeases))
	r.repeat(r.ctx, &running, n/300, r.renew(nodes))
	r.repeat(r.ctx, &running, n/50, r.podLife)
	r.repeat(r.ctx, &running, n/5, r.get)
	r.repeat(r.ctx, &running, 10, r.readFromCache)
	// A scan costs the same in a short run, so it is not made more frequent than once per run.
	r.repeat(r.ctx, &running, float64(len(kinds))/min(time.Minute, length).Seconds(), r.scanKeys)
	period, cancel := context.WithTimeout(r.ctx, length)
	defer cancel()
	r.compactEvery(period, scaled(5*time.Minute), revision)
	r.result.Writes = float64(len(r.writes.snapshot())) / (now() - r.steady.from).Seconds()
	r.result.LatenessP99 = r.lateness.summary().P99
	announce("steady ended")
}

// once runs a task beside the load, and returns how many seconds it took.
func (r *kubeRun) once(phase string, task func(context.Context) error) float64 {
	announce(phase)
	ctx, cancel := context.WithTimeout(r.ctx, 5*time.Minute)
	defer cancel()
	began := now()
	r.others.add(began, task(ctx))
	return (now() - began).Seconds()
}

func (r *kubeRun) listPods(ctx context.Context) error {
	found, err := readPages(ctx, r.client(pods), pods.prefix(), 10_000, func() error { return nil })
	if err == nil && found < len(r.objects[pods]) {
		return fmt.Errorf("the list has %d pods of %d", found, len(r.objects[pods]))
	}
	return err
}

func (r *kubeRun) backUp(ctx context.Context) error {
	client := connect()
	defer client.Close()
	backup, err := client.SnapshotWithVersion(ctx)
	if err != nil {
		return err
	}
	defer backup.Snapshot.Close()
	_, err = io.Copy(io.Discard, backup.Snapshot)
	return err
}

// runBurst makes the pod churn tenfold. The burst lasts until its last pod has been deleted.
func (r *kubeRun) runBurst() {
	announce("burst")
	r.burst.from = now()
	period, cancel := context.WithTimeout(r.ctx, scaled(time.Minute))
	defer cancel()
	var running sync.WaitGroup
	r.repeat(period, &running, 9*float64(r.nodes)/50, r.podLife)
	running.Wait()
	r.burst.to = now()
}

// killLeader returns whether writes succeed again after the kill.
func (r *kubeRun) killLeader() bool {
	r.killed = now()
	announce("kill")
	_, err := bufio.NewReader(os.Stdin).ReadString('\n')
	check(err)
	for dead := now(); now() < dead+requestTimeout; time.Sleep(50 * time.Millisecond) {
		if resumed, found := r.writes.firstSuccess(dead); found {
			r.result.Failover = milliseconds(resumed - dead)
			time.Sleep(time.Second)
			return true
		}
	}
	return false
}

func (r *kubeRun) countLostEvents(first int64) {
	ctx, cancel := context.WithTimeout(background, requestTimeout)
	defer cancel()
	response, err := r.client(pods).Get(ctx, "/none")
	check(err)
	for r.result.LostEvents = 1; r.result.LostEvents > 0 && sleepUntil(ctx, now()+100*time.Millisecond); {
		r.result.LostEvents = 0
		for _, server := range r.servers {
			r.result.LostEvents += server.lost(first, response.Header.Revision)
		}
	}
}

// weight returns how much a request counts in a percentile. The list, the backup and the failover
// do not get shorter with the time scale, so their requests are weighted down to their share of a
// full run.
func (r *kubeRun) weight(request span) float64 {
	switch {
	case request.overlaps(r.burst):
		return 0
	case request.from < r.steady.to:
		return 1
	}
	return min(1, *timeScale)
}

// measure computes the latencies so far. Errors and stalls count until the kill. A stall is a get
// that takes that long, or a time in which no write is answered.
func (r *kubeRun) measure() {
	result := &r.result
	result.WriteP99, result.GetP99, result.WatchP99 = r.writes.p99(r.weight), r.gets.p99(r.weight), r.delays.p99(r.weight)
	writes, gets := r.writes.before(r.killed), r.gets.before(r.killed)
	answered := r.steady.from
	for _, write := range writes {
		result.Stall = max(result.Stall, milliseconds(write.to-max(answered, write.from)))
		answered = write.to
	}
	for _, get := range gets {
		result.Stall = max(result.Stall, milliseconds(get.to-get.from))
	}
	result.Errors = 0
	for _, each := range slices.Concat(writes, gets, r.others.before(r.killed)) {
		if each.err != nil {
			if result.Errors++; result.Errors == 1 {
				result.FirstError = each.err.Error()
			}
		}
	}
}
