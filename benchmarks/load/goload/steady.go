package main

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

var arrivalRate = flag.Float64("rate", 20, "requests per second")

// runSteady sends puts and linearizable gets, half each, at random times and whether or not earlier
// ones have been answered, as independent clients do.
func runSteady() any {
	client, value := connect(), strings.Repeat("v", *valueBytes)
	var puts, gets latencies
	var failed atomic.Int64
	var lastError atomic.Value
	var calls sync.WaitGroup
	start := time.Now()
	for at := 0.0; at < *seconds; at += rand.ExpFloat64() / *arrivalRate {
		time.Sleep(time.Until(start.Add(time.Duration(at * float64(time.Second)))))
		calls.Go(func() {
			ctx, cancel := context.WithTimeout(background, 15*time.Second)
			defer cancel()
			key, sent, kind := fmt.Sprint("/steady/", rand.IntN(1000)), time.Now(), &gets
			var err error
			if rand.IntN(2) == 0 {
				kind = &puts
				_, err = client.Put(ctx, key, value)
			} else {
				_, err = client.Get(ctx, key)
			}
			if err != nil {
				failed.Add(1)
				lastError.Store(err.Error())
			} else {
				kind.add(time.Since(sent))
			}
		})
	}
	calls.Wait()
	return map[string]any{
		"put": puts.summary(), "get": gets.summary(), "errors": failed.Load(), "last_error": lastError.Load(),
	}
}
