// A fleet of services, as in service discovery. Each has its own connection, keeps a lease of 10 s
// alive, registers a key under it, and watches its group of 50 and one key that all share. Twice a
// second one service changes its key, and every five seconds the shared key changes.
//
// The program prints {"phase": "steady"} once all services have registered. It keeps them
// connected until stdin ends, so that the caller does not measure their departure.

package main

import (
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

var (
	serviceCount = flag.Int("services", 500, "number of services")
	withUsers    = flag.Bool("auth", false, "enable authentication, and let each service log in")
)

const (
	sharedKey   = "/fleet/config"
	serviceUser = "service"
)

type service struct {
	client *etcd.Client
	key    string
	lease  etcd.LeaseID
}

type fleet struct {
	events       latencies
	lost, failed atomic.Int64
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func enableAuth() {
	admin := connect()
	defer admin.Close()
	for _, name := range []string{"root", serviceUser} {
		must(admin.RoleAdd(background, name))
		must(admin.UserAdd(background, name, name))
		must(admin.UserGrantRole(background, name, name))
	}
	must(admin.RoleGrantPermission(background, serviceUser, "/fleet/", "/fleet0", etcd.PermissionType(etcd.PermReadWrite)))
	must(admin.AuthEnable(background))
	time.Sleep(time.Second) // a member that has not applied this would tell a client not to log in
}

func (f *fleet) register(number int) service {
	members := strings.Split(*endpoints, ",")
	config := etcd.Config{Endpoints: []string{members[number%len(members)]}, TLS: tlsConfig(), Logger: zap.NewNop()}
	if *withUsers {
		config.Username, config.Password = serviceUser, serviceUser
	}
	client, group := must(etcd.New(config)), fmt.Sprintf("/fleet/services/%04d/", number/50)
	own := service{client, fmt.Sprint(group, number), must(client.Grant(background, 10)).ID}
	renewals := must(client.KeepAlive(background, own.lease))
	go func() {
		for range renewals {
		}
		f.lost.Add(1)
	}()
	must(client.Put(background, own.key, "starting", etcd.WithLease(own.lease)))
	go f.timeEvents(client.Watch(background, group, etcd.WithPrefix()))
	go f.timeEvents(client.Watch(background, sharedKey))
	return own
}

func (f *fleet) timeEvents(responses etcd.WatchChan) {
	for response := range responses {
		for _, event := range response.Events {
			if sent, err := time.ParseDuration(strings.TrimSpace(string(event.Kv.Value))); err == nil {
				f.events.add(now() - sent)
			}
		}
	}
	f.failed.Add(1)
}

func (f *fleet) put(by service, key string, options ...etcd.OpOption) {
	if _, err := by.client.Put(background, key, fmt.Sprintf("%200v", now()), options...); err != nil {
		f.failed.Add(1)
	}
}

func runFleet() any {
	if *withUsers {
		enableAuth()
	}
	var run fleet
	var joining sync.WaitGroup
	services, slots := make([]service, *serviceCount), make(chan struct{}, 50)
	for number := range services {
		slots <- struct{}{}
		joining.Go(func() {
			services[number] = run.register(number)
			<-slots
		})
	}
	joining.Wait()
	time.Sleep(3 * time.Second)
	announce("steady")
	for turn := range int(2 * *seconds) {
		go func() {
			chosen := services[rand.IntN(len(services))]
			run.put(chosen, chosen.key, etcd.WithLease(chosen.lease))
			if turn%10 == 0 {
				run.put(chosen, sharedKey)
			}
		}()
		time.Sleep(time.Second / 2)
	}
	must(io.ReadAll(os.Stdin))
	return map[string]any{"events": run.events.summary(), "lost_leases": run.lost.Load(), "errors": run.failed.Load()}
}
