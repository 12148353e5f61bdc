# The two commands that a newcomer needs: make demo, make test.

CARGO ?= cargo
BIN    = target/release/marigraph
ARGS  ?=
# Its `c++` shortens the first build. It needs bash 4 and GNU tools, which macOS lacks.
ifeq ($(shell uname -s),Linux)
export PATH := $(CURDIR)/scripts/path:$(PATH)
endif

# Every unoptimized target uses this one build. Clippy is its compiler, because `cargo clippy` would check all
# dependencies and the project's crates a second time.
CLIPPY   := $(shell clippy-driver --version >/dev/null 2>&1 && echo clippy-driver)
DEV_CARGO = $(if $(CLIPPY),RUSTC_WORKSPACE_WRAPPER=$(CLIPPY)) $(CARGO)
FEATURES  = --features marigraph/failpoints
# Unlike --all-targets, this includes the targets with `test = false`.
ALL_TARGETS = --workspace --lib --bins --test '*'

# Many tests mostly wait, for an election or an object store.
RUST_TEST_THREADS    ?= $(shell expr $$(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN) + 1)
NEXTEST_TEST_THREADS ?= $(RUST_TEST_THREADS)
export RUST_TEST_THREADS NEXTEST_TEST_THREADS

CARGO_TEST = $(DEV_CARGO) test $(FEATURES)
NEXTEST    = $(DEV_CARGO) nextest run $(FEATURES)
# nextest if it is installed, unless there are ARGS, which are arguments of `cargo test`.
RUN_TESTS  = $(if $(ARGS),$(CARGO_TEST),$(if $(shell $(CARGO) nextest --version 2>/dev/null),$(NEXTEST),$(CARGO_TEST) --no-fail-fast))

.PHONY: help demo serve cluster test test-extended test-long test-all lint verify fix slt system unit quick random \
	simulate chaos soak faults replicas drill partitions test-clients test-kafka test-upgrade profile bench bench-build bench-cold \
	bench-page bench-peers manual console-vendor console-images package test-packages licenses setup setup-test setup-peers

# A line that starts with `##@` heads a group, and `##` describes a target.
help:
	@awk -F ':.*## ' '/^##@/ { printf "\n%s\n", substr($$0, 5) } /^[a-z-]+:.*## / { printf "  %-15s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

##@ Run

# Building the test `cli` builds the server with the same features as `make test`.
demo: setup           ## Builds an unoptimized server, starts it on sample data in a temporary directory and runs three queries.
	@echo "This build is unoptimized, so it compiles sooner and runs much slower. For real use and for measurements: make serve"
	@$(DEV_CARGO) build --workspace $(FEATURES) --test cli
	@exec target/debug/marigraph demo $(ARGS)

serve: setup          ## Builds the optimized server and starts it on 127.0.0.1:5433, with its data in ./data.
	@test -x $(BIN) || echo "The first build compiles DataFusion and RocksDB, which takes long; the next one is quick."
	@$(CARGO) build --release -p marigraph
	@exec $(BIN) serve $(ARGS)

cluster: setup        ## Builds the server and starts three dnodes of one cluster on this machine, in ./data-cluster.
	@$(CARGO) build --release -p marigraph
	@exec scripts/cluster $(ARGS)

##@ Check a change

# The profile `extended` in .config/nextest.toml has the tests that this leaves out. A name with @ is a further run of a SQL case.
test:                 ## Runs the SQL cases, the system tests and the structure checks on the demo's build; needs only psql.
	@scripts/setup core
	$(RUN_TESTS) --workspace $(or $(ARGS),--test tidy --test cli --test cases --test system) $(if $(filter --,$(ARGS)),,--) --skip @

test-extended: setup-test ## Runs the rest of CI's tests, with the unit tests; needs root, PostgreSQL 15, Python, Java and Chromium.
	@scripts/setup nextest
	$(NEXTEST) $(ALL_TARGETS) --profile extended
	$(CARGO_TEST) --workspace --doc

test-long: setup-test profile ## Runs all tests at full size against the optimized server, and continues a run that was interrupted.
	@scripts/setup nextest
	cp Cargo.lock fuzz/ && $(CARGO) check --manifest-path fuzz/Cargo.toml
	TEST_PERCENT=$(or $(TEST_PERCENT),100) SERVER_BINARY=$(CURDIR)/$(BIN) scripts/resume-tests env $(NEXTEST) $(ALL_TARGETS) --profile long

test-all: test-long   ## Runs all tests at full size, and the doctests.
	$(CARGO_TEST) --workspace --doc

# Cargo repeats the warnings of crates that it does not rebuild, so the second build lists all of them.
lint: setup           ## Runs the lints of CI: formatting, Python, JavaScript, compiler and clippy warnings, and structure.
	$(if $(CLIPPY),,$(error clippy is not installed: run `rustup component add clippy`))
	$(CARGO) fmt --all --check
	scripts/lint-python
	scripts/lint-javascript
	$(CARGO_TEST) $(ALL_TARGETS) --no-run
	@messages=$$($(CARGO_TEST) $(ALL_TARGETS) --no-run --quiet --message-format=json) && \
		case $$messages in *'"level":"warning"'*) echo "lint: fix the warnings above" >&2; exit 1 ;; esac
	$(CARGO_TEST) --workspace --test tidy

verify: lint          ## Runs the lints and all tests.
	@$(MAKE) --no-print-directory test-all

fix:                  ## Formats the code and applies clippy's automatic fixes.
	$(CARGO) fmt --all
	$(CARGO) clippy $(ALL_TARGETS) --profile test $(FEATURES) --fix --allow-dirty --allow-staged

##@ Run a few tests

# Selecting one crate alone would give its dependencies other features, and compile them again.
UNIT_TESTS = --lib $(addprefix -p ,$(patsubst sql,'sql*',$(1:server=marigraph)) benches tests sqllogictests)

# With `cargo test`, the cases share one server.
slt: setup            ## Runs the SQL cases whose file name contains CASE; BLESS=1 rewrites their answers.
	$(CARGO_TEST) --workspace --test cli --test cases $(ARGS) -- $(CASE)

system: setup-test    ## Runs the system tests whose name contains TEST; SERVER_BINARY=path runs them against another build.
	$(RUN_TESTS) --workspace --test cli --test system --test extended $(ARGS) -- $(TEST)

unit: setup           ## Runs the unit tests of CRATE whose name contains TEST.
	$(if $(CRATE),,$(error name a crate, as in: make unit CRATE=storage))
	$(RUN_TESTS) $(call UNIT_TESTS,$(CRATE)) $(ARGS) -- $(TEST)

quick: setup          ## Checks formatting and structure, and runs the unit tests of the crates that differ from BASE (HEAD).
	$(CARGO) fmt --all --check
	$(CARGO_TEST) --workspace --test tidy
	@for crate in $$(scripts/changed-crates $(BASE)); do $(MAKE) --no-print-directory unit CRATE=$$crate || exit; done

##@ Search for faults

random: setup-test    ## Checks STATEMENTS (100000) random queries in each MODE; SEED sets the first seed, and ORACLE is postgres or optimizer.
	SEED=$(or $(SEED),$$(date +%s)000000) STATEMENTS=$(or $(STATEMENTS),100000) $(CARGO_TEST) --workspace --test cli --test extended -- random::$(MODE) --nocapture

# cluster, pair, store, cold_store or stream; empty means all.
KIND    ?=
SEEDS   ?= 0..2000
simulate chaos: MINUTES ?= 600
# A single seed does not repay an optimized build.
SIMULATE = $(CARGO_TEST) -q $(if $(SEED),,--config .cargo/simulate.toml) $(call UNIT_TESTS,cluster) simulation::nothing_is_lost_in_a_$(KIND) -- --nocapture

simulate: setup       ## Simulates failures with fixed seeds (SEEDS=0..2000, or SEED=n) of one KIND (cluster, pair, store, cold_store, stream) or all, for up to MINUTES (600).
	@SEEDS=$(SEEDS) MINUTES=$(MINUTES) $(SIMULATE)

chaos: setup          ## Simulates failures with new seeds for MINUTES (600); a failure prints the command that reproduces it.
	@from=$$(date +%s); SEEDS=$$from..$$((from + 1000000)) MINUTES=$(MINUTES) $(SIMULATE)

soak: profile         ## Runs three dnodes under an everyday load for MINUTES (30), checks their answers and reports what grows.
	SOAK_MINUTES=$(or $(MINUTES),30) SERVER_BINARY=$(CURDIR)/$(BIN) $(CARGO_TEST) --workspace --test extended -- soak:: --nocapture

faults:               ## Crashes, hangs and restarts three dnodes under load, and reports lost or duplicated rows, the longest waits and unnecessary elections.
replicas:             ## Measures the cost of three replicas compared with one, and the cost of 200 idle vgroups.
drill:                ## Runs a recovery drill of docs/recovery.md: NAME=backup, faults, time, drop, standby, active, remote, regions, stateless, kafka, rehearsal, healing or all.

faults replicas drill:
	@scripts/setup test
	@$(CARGO) build --release -p marigraph
	@target/venv/bin/python3 scripts/$(if $(filter faults,$@),failover.py $(ARGS),$@) $(if $(filter drill,$@),$(NAME) $(ARGS))

partitions:           ## Cuts links, closes a port and fills a disk of dnodes in network namespaces, and reports the longest waits; needs root.
	@scripts/setup test
	@$(CARGO) build --release -p marigraph
	@target/venv/bin/python3 scripts/partitions.py $(ARGS)

test-clients:         ## Runs pg_dump, pgbench, drivers, ORMs, dbt and SQLAlchemy's dialect suite, each against PostgreSQL 15 too.
	@scripts/setup clients
	$(CARGO_TEST) --workspace --test cli --test clients --test slow_clients -- --show-output $(TEST)

test-kafka: setup-test ## Tests the takeover of a remote WAL in the Kafka topic marigraph-drill of BROKER (host:port), or of a mock broker.
	$(CARGO_TEST) --workspace --test cli --test extended -- drills::kafka

test-upgrade: setup-test ## Upgrades a cluster under load from OLD, the path of another release's binary.
	$(if $(OLD),,$(error name the old binary, as in: make test-upgrade OLD=/usr/bin/marigraph))
	@$(DEV_CARGO) build --workspace $(FEATURES) --test cli
	BINARY=$(CURDIR)/target/debug/marigraph target/venv/bin/python3 scripts/upgrade.py $(abspath $(OLD))

##@ Measure

bench: bench-build    ## Compares ingest and query speed with PostgreSQL 15; ARGS="MODE …", see benches/README.md.
	target/release/bench $(ARGS)

bench-build:
	@scripts/setup test
	$(CARGO) build --release -p marigraph -p benches

profile: setup        ## Builds an optimized server incrementally. With ARGS="MODE …", also runs that benchmark under perf.
	RUSTC_WORKSPACE_WRAPPER=$(CURDIR)/scripts/profile-rustc $(CARGO) build --release --config .cargo/profile.toml $(FEATURES) -p marigraph -p benches
ifneq ($(ARGS),)
	@scripts/setup test && scripts/setup perf
	perf record $(PERF_ARGS) --output target/perf.data -- target/release/bench $(ARGS)
	@perf report --input target/perf.data --stdio --quiet --no-children --call-graph none --dsos marigraph --sort symbol | head -40
endif

bench-cold: bench-build ## Measures cold storage on MinIO, which must be installed, with 30 ms added to each request.
	target/venv/bin/python3 scripts/bench_cold.py $(ARGS)

RESULTS = target/bench-$(shell date +%F).md

setup-peers: bench-build
	target/venv/bin/python3 -m pip install --quiet --disable-pip-version-check duckdb chdb numpy pytz
	@scripts/bench-peers

bench-page: setup-peers ## Runs the published benchmarks, and writes the tables of docs/benchmarks.md and the README's chart.
	target/venv/bin/python3 benches/page/write_page.py $(ARGS)

bench-peers: setup-peers ## Compares speed and results with DuckDB, ClickHouse, VictoriaMetrics and InfluxDB; writes target/bench-DATE.md.
	target/release/bench suite --embedded --debian --report $(RESULTS) $(ARGS)
	target/release/bench suite --shape iot --hosts 1000 --hours 6 --form csv,binary --debian --report $(RESULTS)
	target/release/bench answers --embedded --hours 6 --instances 3 --report $(RESULTS)
	target/release/bench answers --shape iot --hours 6 --instances 3 --report $(RESULTS)

##@ Document and release

# The site has the layout of the repository, so that the same relative links work in both.
MANUAL_FILES = docs *.md LICENSE benches/README.md benches/src/suites/dashboards.sql tests/data/README.md

manual:               ## Builds the searchable manual in target/manual; needs mdbook.
	@command -v mdbook >/dev/null || { echo "mdbook is missing. Install it with: cargo install --locked mdbook" >&2; exit 1; }
	@rm -rf target/manual-source && mkdir -p target/manual-source
	@cp -r --parents $(MANUAL_FILES) target/manual-source
	@{ sed -E 's|\]\(([^)])|](docs/\1|; s|docs/\.\./||' docs/SUMMARY.md; printf '\n[Contents](docs/SUMMARY.md)\n'; } >target/manual-source/SUMMARY.md
	mdbook build
	@echo "Open target/manual/index.html"

console-vendor:       ## Rebuilds the console's bundled libraries from scripts/console/package-lock.json; needs Node.js.
	@scripts/console/install
	node scripts/console/build.js server/console/vendor

console-images: setup-test ## Runs the console's browser tests, saves screenshots in target/screenshots and updates docs/images.
	SCREENSHOTS=$(CURDIR)/target/screenshots $(CARGO_TEST) --workspace --test cli --test clients -- console::
	cp target/screenshots/chart-dark.png docs/images/console.png
	cp target/screenshots/cluster-light.png docs/images/console-cluster.png

package: setup        ## Builds a .deb, a Python wheel and a tar archive in target/packages.
	$(CARGO) build --release -p marigraph
	scripts/package

test-packages:        ## Installs, starts, queries and removes each package; the .deb needs root and debootstrap.
	scripts/test-packages

licenses:             ## Checks the licences and sources of dependencies, and the banned crates; needs cargo-deny.
	@$(CARGO) deny --version >/dev/null 2>&1 || { echo "cargo-deny is missing. Install it with: cargo install --locked cargo-deny" >&2; exit 1; }
	$(CARGO) deny --locked check licenses bans sources

setup:
	@scripts/setup

setup-test:
	@scripts/setup test
