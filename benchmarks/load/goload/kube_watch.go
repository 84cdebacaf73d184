// The API servers of K(N): their connections, and the watches that must see every revision.

package main

import (
	"fmt"
	"sync"

	etcd "go.etcd.io/etcd/client/v3"
)

const (
	clientsPerAPIServer = 20 // each has a connection to each of three members
	watchesPerAPIServer = 60
)

// An apiServer watches all kinds. Each write of K(N) changes one key, so each revision is one event.
type apiServer struct {
	clients []*etcd.Client
	mutex   sync.Mutex
	seen    map[int64]bool
	wrong   int // events that were repeated or out of order
}

func newAPIServer(from int64, delays *samples) *apiServer {
	server := &apiServer{seen: map[int64]bool{}}
	for range clientsPerAPIServer {
		server.clients = append(server.clients, connect())
	}
	for number := range watchesPerAPIServer {
		prefix := fmt.Sprintf("/registry/unused-%d/", number)
		if number < len(kinds) {
			prefix = kinds[number].prefix()
		}
		go server.watch(server.clients[number%clientsPerAPIServer], prefix, from, delays)
	}
	return server
}

func (s *apiServer) clientFor(wanted kind) *etcd.Client {
	for number, each := range kinds {
		if each == wanted {
			return s.clients[number]
		}
	}
	panic("unknown kind")
}

// watch starts again after a compaction has cancelled it, which happens to an idle watch that
// reconnects. Events that it misses by that count as lost.
func (s *apiServer) watch(client *etcd.Client, prefix string, next int64, delays *samples) {
	for {
		for response := range client.Watch(background, prefix, etcd.WithPrefix(), etcd.WithPrevKV(), etcd.WithRev(next)) {
			if response.CompactRevision == 0 {
				check(response.Err())
			}
			s.mutex.Lock()
			for _, event := range response.Events {
				if event.Kv.ModRevision < next {
					s.wrong++
				}
				next = event.Kv.ModRevision + 1
				s.seen[event.Kv.ModRevision] = true
				if event.Type == etcd.EventTypePut {
					delays.add(dueOf(event.Kv.Value), nil)
				}
			}
			s.mutex.Unlock()
			next = max(next, response.CompactRevision)
		}
	}
}

// lost returns how many revisions from first to last have not arrived, plus the wrong events.
func (s *apiServer) lost(first, last int64) int {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	count := s.wrong
	for revision := first; revision <= last; revision++ {
		if !s.seen[revision] {
			count++
		}
	}
	return count
}
