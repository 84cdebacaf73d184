// The objects of K(N), a Kubernetes cluster of N nodes: their keys, sizes and values.

package main

import (
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const stampBytes = 16

// A kind is a type of object, with its own key prefix and watch.
type kind struct {
	name    string
	bytes   int
	perNode int // objects that exist at the start
}

var (
	nodeLeases = kind{"leases", 512, 1}
	nodes      = kind{"minions", 10 << 10, 1}
	pods       = kind{"pods", 10 << 10, 30}
	events     = kind{"events", 700, 0}
	configMaps = kind{"configmaps", 2 << 10, 4}
	kinds      = []kind{pods, nodeLeases, nodes, events, configMaps}
)

func (k kind) prefix() string { return "/registry/" + k.name + "/" }

type object struct {
	kind     kind
	number   int
	revision atomic.Int64 // of the last known write
}

func (o *object) key() string {
	return fmt.Sprintf("%snamespace-%03d/workload-%012d", o.kind.prefix(), o.number%namespaces, o.number)
}

// value returns the object's text, with 2 % of it changed. It starts with the time at which the
// write was due, from which a watcher computes its delay.
func (o *object) value(due time.Duration) string {
	size := o.kind.bytes
	if o.kind == pods && o.number%100 == 0 {
		size = 70 << 10
	}
	text := manifestText()
	unchanged := text[o.number*7919%(len(text)-size):][:size-size/50-stampBytes]
	changed := text[rand.IntN(len(text)-size):][:size/50]
	return fmt.Sprintf("%0*x", stampBytes, int64(due)) + unchanged + changed
}

func dueOf(value []byte) time.Duration {
	due, err := strconv.ParseInt(string(value[:stampBytes]), 16, 64)
	check(err)
	return time.Duration(due)
}

// manifestText returns 4 MB of JSON, of which 10 KB compress about 4:1.
var manifestText = sync.OnceValue(func() string {
	random := rand.New(rand.NewPCG(1, 1))
	fields := strings.Fields("name uid image containerID hostIP reason mountPath secretName nodeName")
	var text strings.Builder
	for text.Len() < 4<<20 {
		fmt.Fprintf(&text, `{"%s":"%016x","status":"True","observedGeneration":%d},`,
			fields[random.IntN(len(fields))], random.Uint64(), random.IntN(1000))
	}
	return text.String()
})
