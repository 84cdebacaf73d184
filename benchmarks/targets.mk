# Side by side with etcd; each writes its section of docs/benchmarks.md, bench-quick none.
.PHONY: bench bench-quick bench-scale bench-compaction bench-cluster bench-cluster-tls \
	bench-watch bench-maintenance bench-leases bench-users bench-v2 bench-docs

bench:             ## trouped and etcd under the same load, in turn: about 20 minutes
	$(PYTHON) -m benchmarks.bench

bench-quick:       ## a rough version of the same table, in three minutes
	$(PYTHON) -m benchmarks.bench --quick --no-docs

bench-scale:       ## starts and memory with a million keys
	$(PYTHON) -m benchmarks.scale

bench-compaction:  ## the slowest put before and while half a million revisions are compacted
	$(PYTHON) -m benchmarks.compaction

bench-cluster:     ## three members of each under the same load, in turn: about 15 minutes
	$(PYTHON) -m benchmarks.cluster

bench-cluster-tls: ## the same by TLS; after it, for its floors
	$(PYTHON) -m benchmarks.cluster --tls

bench-maintenance: ## puts while a million keys are backed up, and while the file is defragmented
	$(PYTHON) -m benchmarks.maintenance

bench-watch:       ## watchers: latency, events a second, ten thousand idle, catching up: 15 minutes
	$(PYTHON) -m benchmarks.watch

bench-leases:      ## 100,000 leases kept alive, and expiry under load: about 20 minutes
	$(PYTHON) -m benchmarks.leases

bench-users:       ## what users and permissions cost: five minutes
	$(PYTHON) -m benchmarks.users

bench-v2:          ## puts and gets by the v2 API: about 12 minutes
	$(PYTHON) -m benchmarks.v2

bench-docs:        ## regenerate docs/benchmarks.md from the results in build/benchmarks/
	$(PYTHON) -m benchmarks.report
