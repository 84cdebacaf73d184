// The latencies of K(N), which count from the time at which a request was due.

package main

import (
	"cmp"
	"slices"
	"sync"
	"time"
)

var epoch = time.Now()

func now() time.Duration { return time.Since(epoch) }

func milliseconds(took time.Duration) float64 { return took.Seconds() * 1000 }

// A span is a request, from when it was due until it was answered, or a phase of the run.
type span struct{ from, to time.Duration }

func (s span) overlaps(other span) bool { return s.from < other.to && other.from < s.to }

type sample struct {
	span
	err error
}

// samples holds the requests of one type, in the order in which they ended.
type samples struct {
	mutex sync.Mutex
	all   []sample
}

func (s *samples) add(due time.Duration, err error) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.all = append(s.all, sample{span{due, now()}, err})
}

func (s *samples) snapshot() []sample {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return s.all
}

// p99 returns the 99th percentile of the latencies, in which each request counts by its weight.
func (s *samples) p99(weight func(span) float64) float64 {
	sorted := slices.SortedFunc(slices.Values(s.snapshot()), func(a, b sample) int {
		return cmp.Compare(b.to-b.from, a.to-a.from)
	})
	allowed := 0.0
	for _, each := range sorted {
		allowed += weight(each.span) / 100
	}
	for _, each := range sorted {
		if allowed -= weight(each.span); allowed < 0 {
			return milliseconds(each.to - each.from)
		}
	}
	return 0
}

// before returns the requests that ended before a time.
func (s *samples) before(end time.Duration) []sample {
	all := s.snapshot()
	count, _ := slices.BinarySearchFunc(all, end, func(each sample, end time.Duration) int {
		return cmp.Compare(each.to, end)
	})
	return all[:count]
}

// firstSuccess returns the end of the first successful request that was due after a time.
func (s *samples) firstSuccess(after time.Duration) (time.Duration, bool) {
	for _, each := range s.snapshot()[len(s.before(after)):] {
		if each.from > after && each.err == nil {
			return each.to, true
		}
	}
	return 0, false
}
