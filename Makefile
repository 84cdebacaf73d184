PYTHON ?= python3
HELM ?= helm
BUILDERS ?= docker podman

.PHONY: install test quick long slow verify search soak lint format proto flags-page messages-page sim mutants dist

install:        ## an editable install with all development tools
	$(PYTHON) -m pip install -e '.[dev]'

test:           ## the default suite: two to three minutes on 2 cores
	$(PYTHON) -m pytest

quick:          ## the fast tests that start no process: about a minute
	$(PYTHON) -m pytest -m "not slow and not long and not e2e and not thorough"

long:           ## the other tests that are not slow; CI runs them too
	$(PYTHON) -m pytest -m "long and not slow"

slow:           ## all slow tests in one serial run, with all their rounds: many hours
	$(PYTHON) -m pytest -m slow -s

verify:         ## the release check, with fixed seeds: at most 45 minutes; SUITES='a b' selects
	$(PYTHON) -m tests.verify $(SUITES)

search:         ## fresh seeds for MINUTES=60; SUITES='floods simulation' selects
	$(PYTHON) -m tests.verify.search $(if $(MINUTES),--minutes $(MINUTES)) $(SUITES)

soak:           ## three members under load and faults for MINUTES=90
	$(PYTHON) -m tests.soak $(if $(MINUTES),--minutes $(MINUTES))

sim:            ## CI's seeds of the simulation; or SEEDS=0..500, SEEDS=500.. MINUTES=10, SEED=7 for a trace; SCENARIO=storm
	$(PYTHON) -m tests.sim $(SCENARIO) $(if $(SEED),--seed $(SEED)) $(if $(SEEDS),--seeds $(SEEDS)) $(if $(MINUTES),--minutes $(MINUTES)) --jobs $(or $(JOBS),2)

mutants:        ## the share of COUNT=300 random mutants that the tests catch; SINCE=main for the changed lines, SEED=1, PATHS='actors storage'
	$(PYTHON) -m tests.mutation $(PATHS) $(if $(SINCE),--since $(SINCE)) $(if $(JOBS),--jobs $(JOBS)) $(if $(SEED),--seed $(SEED)) $(if $(COUNT),--count $(COUNT))

dist:           ## the wheel, source archive, chart and images in dist/, with checksums; BUILDERS= leaves the images out
	$(PYTHON) deploy/dist.py --helm '$(HELM)' --base-image '$(PYTHON_IMAGE)' --builders $(BUILDERS)

lint:           ## what CI checks besides the tests
	ruff check .
	ruff check --config .ci/environment.toml .
	ruff format --check .
	mypy
	lint-imports setup.cfg

format:
	ruff check --fix .
	ruff format .

proto:          ## the only generated files of the tree
	$(PYTHON) -m grpc_tools.protoc -Isrc --python_out=src --pyi_out=src src/trouped/etcdpb/*.proto
	sed -i -e '/ValidateProtobufRuntimeVersion/,/^)/d' -e '/^from google/d' -e '/^_sym_db/d' \
	  -e '/^"""/a from trouped.etcdpb.pool import make' -e '/^_globals = /,/^# @@/d' \
	  -e 's/^DESCRIPTOR = .*AddSerializedFile(\(.*\))$$/DESCRIPTOR = make(\1, globals())/' \
	  -e '/^# @@/d' src/trouped/etcdpb/*_pb2.py
	sed -i -e '/./,$$!d' -e '/^$$/N;/^\n$$/D' src/trouped/etcdpb/*_pb2.py

flags-page:     ## docs/reference/flags.md from the flags
	$(PYTHON) -m trouped.supervisor.config.flags_page docs/reference/flags.md

messages-page:  ## docs/reference/messages.md from the actors' contracts
	$(PYTHON) -m trouped.supervisor.isolate.messages_page docs/reference/messages.md

-include benchmarks/targets.mk deploy/targets.mk
