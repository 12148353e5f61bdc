# The two commands that a newcomer needs: make run, make test.

CARGO ?= cargo
BIN    = target/release/marigraph
ARGS  ?=
# Its `c++` shortens the first build.
export PATH := $(CURDIR)/scripts/path:$(PATH)

.PHONY: console-vendor console-images package test-packages test-clients run cluster test slt system unit quick random simulate chaos faults replicas drill verify fix bench bench-build bench-peers bench-set bench-long setup setup-test help

help:                 ## This list.
	@grep -E '^[a-z-]+: .*##' $(MAKEFILE_LIST) | sed 's/:.*##/ —/' | sort

run: setup            ## Builds the server and starts it on ./data, PostgreSQL wire on 127.0.0.1:5433.
	@test -x $(BIN) || echo "The first build compiles DataFusion and RocksDB: on two cores it takes about 40 minutes; the next one is quick."
	@$(CARGO) build --release -p marigraph
	@exec $(BIN) serve $(ARGS)

cluster: setup        ## Builds the server and starts three dnodes of one cluster on this machine, in ./data-cluster.
	@$(CARGO) build --release -p marigraph
	@exec scripts/cluster $(ARGS)

FULL_TEST = $(CARGO) test --workspace --features marigraph/failpoints

# The tests that bound a latency run last, one at a time.
test:                 ## Sets up, builds the server with failpoints and passes every test; ARGS go to cargo test.
	@scripts/setup test
	$(FULL_TEST) $(ARGS) $(if $(filter --,$(ARGS)),,--) --skip latency::
	$(if $(filter-out --no-fail-fast,$(ARGS)),,$(FULL_TEST) --test system latency:: -- --test-threads=1)

test-clients:         ## Runs pg_dump, pgbench, drivers, ORMs, dbt and SQLAlchemy's dialect suite, each against PostgreSQL 15 too.
	@scripts/setup clients
	$(FULL_TEST) --test cli --test clients --test slow_clients -- --show-output $(TEST)

# The development loop. Its targets share one incremental build, and the compiled dependencies of `make test`.
QUICK_TEST = $(CARGO) --config .cargo/quick.toml test --features marigraph/failpoints
# Selecting one crate alone would give its dependencies other features, and compile them again.
UNIT_TESTS = $(if $(filter marigraph server,$(1)),--workspace --bin marigraph,--lib $(addprefix -p ,$(1) marigraph benches tests sqllogictests))

slt: setup-test       ## Runs the SQL cases whose file name contains CASE; BLESS=1 rewrites their answers.
	$(QUICK_TEST) --workspace --test cli --test cases $(ARGS) -- $(CASE)

system: setup-test    ## Runs the system tests whose name contains TEST; SERVER_BINARY=path runs them against another build.
	$(QUICK_TEST) --workspace --test cli --test system $(ARGS) -- $(TEST)

unit: setup           ## Runs the unit tests of CRATE whose name contains TEST.
	$(if $(CRATE),,$(error name a crate, as in: make unit CRATE=storage))
	$(QUICK_TEST) $(call UNIT_TESTS,$(CRATE)) $(ARGS) -- $(TEST)

quick: setup          ## Checks formatting and structure, and runs the unit tests of the crates that differ from BASE (HEAD).
	$(CARGO) fmt --all --check
	$(QUICK_TEST) --workspace --test tidy
	@for crate in $$(scripts/changed-crates $(BASE)); do $(MAKE) --no-print-directory unit CRATE=$$crate || exit; done

random: setup-test    ## Checks STATEMENTS (100000) random queries from SEED (a new one) on; ORACLE=postgres or optimizer chooses one of the two.
	SEED=$(or $(SEED),$$(date +%s)000000) STATEMENTS=$(or $(STATEMENTS),100000) $(QUICK_TEST) --workspace --test cli --test system -- random:: --nocapture

# cluster, pair, store or stream; empty means all.
KIND    ?=
SEEDS   ?= 0..2000
MINUTES ?= 600
SIMULATE = $(CARGO) test -q --workspace --features marigraph/failpoints --lib simulation::nothing_is_lost_in_a_$(KIND) -- --nocapture

simulate: setup       ## Simulates failures with fixed seeds (SEEDS=0..2000, or SEED=n) of one KIND (cluster, pair, store, stream) or all, for up to MINUTES (600).
	@SEEDS=$(SEEDS) MINUTES=$(MINUTES) $(SIMULATE)

chaos: setup          ## The same with others each time, until MINUTES are over; a failure prints the command that repeats it.
	@from=$$(date +%s); SEEDS=$$from..$$((from + 1000000)) MINUTES=$(MINUTES) $(SIMULATE)

faults:               ## Three dnodes die and hang while clients write through all of them: what was lost, and how long they waited.
replicas:             ## What three replicas cost next to one, and what 200 vgroups cost that have nothing to do.
drill:                ## Plays a disaster of docs/recovery.md through: NAME=backup, faults, time, drop, standby, active, remote, regions or all.

faults replicas drill:
	@scripts/setup test
	@$(CARGO) build --release -p marigraph
	@target/venv/bin/python3 scripts/$@ $(if $(filter drill,$@),$(NAME) $(ARGS))

package: setup        ## Makes a .deb, a Python wheel and a tar in target/packages.
	$(CARGO) build --release -p marigraph
	scripts/package

test-packages:        ## Installs, starts, asks and removes each of them in a clean folder; the .deb takes root and debootstrap.
	scripts/test-packages

verify: setup         ## Formatting, clippy with warnings as errors, and every test. CI does the same, and simulates clusters.
	$(CARGO) fmt --all --check
	$(CARGO) clippy --workspace --all-targets --features marigraph/failpoints -- -D warnings
	scripts/lint-python
	scripts/lint-javascript
	$(MAKE) test

fix:                  ## Formats, and applies what clippy can fix.
	$(CARGO) fmt --all
	$(CARGO) clippy --workspace --all-targets --features marigraph/failpoints --fix --allow-dirty --allow-staged

console-vendor:       ## Rebuilds the console's bundled libraries from scripts/console/package-lock.json; needs Node.js.
	@scripts/console/install
	node scripts/console/build.js server/console/vendor

console-images: setup-test ## Runs the console's browser tests, saves screenshots in target/screenshots and updates docs/images.
	SCREENSHOTS=$(CURDIR)/target/screenshots $(QUICK_TEST) --workspace --test cli --test clients -- console::
	cp target/screenshots/chart-dark.png docs/images/console.png
	cp target/screenshots/cluster-light.png docs/images/console-cluster.png

bench: bench-build    ## Measures ingest and queries next to PostgreSQL 15 in the same run; ARGS="MODE …", see benches/README.md.
	target/release/bench $(ARGS)

bench-build:
	@scripts/setup test
	$(CARGO) build --release -p marigraph -p benches

RESULTS = target/bench-$(shell date +%F).md

bench-peers: bench-build ## The same next to DuckDB, ClickHouse, VictoriaMetrics and InfluxDB, all answers compared; writes target/bench-DATE.md.
	target/venv/bin/python3 -m pip install --quiet --disable-pip-version-check duckdb chdb numpy
	@scripts/bench-peers
	target/release/bench suite --embedded --debian --report $(RESULTS) $(ARGS)
	target/release/bench suite --shape iot --hosts 1000 --hours 6 --form csv,binary --debian --report $(RESULTS)
	target/release/bench answers --embedded --hours 6 --instances 3 --report $(RESULTS)
	target/release/bench answers --shape iot --hours 6 --instances 3 --report $(RESULTS)

bench-set: bench-build ## What the other two leave out, with all peers, in about half an hour; appends to target/bench-DATE.md.
	target/venv/bin/python3 -m pip install --quiet --disable-pip-version-check duckdb chdb numpy
	@scripts/bench-peers
	target/release/bench suite --shape iot --hosts 1000 --hours 6 --instances 5 --form binary --debian --report $(RESULTS)
	target/release/bench answers --embedded --hours 6 --instances 3 --report $(RESULTS)
	target/release/bench disorder --form binary --report $(RESULTS)
	target/release/bench cardinality --form binary --report $(RESULTS)
	target/release/bench scan --form binary --embedded --report $(RESULTS)
	target/release/bench points --form binary --report $(RESULTS)
	target/release/bench latency --report $(RESULTS)
	target/release/bench suite --shape meters --hosts 10000 --form binary --debian --report $(RESULTS)
	target/release/bench size --hours 12 --form binary --no-peer --report $(RESULTS)

bench-long: bench-build ## Every other mode at its full size, some hours; appends to target/bench-DATE.md.
	target/release/bench ingest --hours 2 --report $(RESULTS)
	target/release/bench disorder --hours 3 --form binary --report $(RESULTS)
	target/release/bench cardinality --form binary --report $(RESULTS)
	target/release/bench recovery --hours 6 --form csv,binary --report $(RESULTS)
	target/release/bench flat --form binary --report $(RESULTS)
	target/release/bench size --hours 3 --form binary --report $(RESULTS)
	target/release/bench suite --hours 12 --form binary --no-peer --embedded --report $(RESULTS)
	target/release/bench suite --shape devops --hosts 400 --report $(RESULTS)
	target/release/bench suite --shape meters --hosts 10000 --report $(RESULTS)

setup:
	@scripts/setup

setup-test:
	@scripts/setup test
