# Every target first installs missing tools and libraries (scripts/setup), which takes a
# fraction of a second when nothing is missing.

.PHONY: help dev install setup setup-build setup-release setup-lint setup-demo setup-demo-swarm setup-demo-departments setup-basic build servers dist bin-dir demo demo-nested demo-swarm demo-departments test test-programs full-counts fault-programs is-root samples test-integrations test-long faults random-operations regions reliability sim planted fuzz release-check bench figure-programs cluster-bench compare compare-release estate fleet token-rate scaling docs lint fmt clean

# One feature set for every development build: cargo then builds nothing twice.
# `faults` is among them, and never part of `make build`. The only default feature is jemalloc.
DEV := --workspace --no-default-features --features chancery-node/faults,chancery-hsm/testing,chancery-agent/testing,chancery-base/testing,chancery-transport/testing
# --lib puts the PKCS#11 shim beside the programs.
TESTED := $(DEV) --lib --bins --tests
# --examples makes cargo select the features of dev-dependencies too, so that `make test` builds nothing again.
SERVERS := $(DEV) --bin chancery --bin chancery-agent --examples
# Optimised builds have their own RocksDB and settings, which scripts/setup writes.
OPTIMISED := --config=.cargo/release.toml
# The same packages as `make build`; a different set would rebuild dependencies with other features.
RELEASE := $(OPTIMISED) -p chancery-node -p chancery-agent -p chancery-load -p chancery-tests --features chancery-tests/measure
# `make faults` and `make reliability` run servers as users do, without debug assertions, which could hide a fault.
# They share their dependencies with `make build`. Their programs have a folder of
# their own, so that they never reach a package.
FAULTS_BIN = $$(scripts/bin-dir faults/release)
BUILD_FAULTS = CARGO_BUILD_BUILD_DIR="$$(dirname "$$(scripts/bin-dir)")" scripts/progress $(CARGO) build --release --target-dir "$$(scripts/bin-dir faults)"
# The shim needs a command of its own: with `--lib`, cargo would compile all dependencies of the programs again.
SHIM := $(OPTIMISED) -p chancery-pkcs11-shim --lib
REGION_SCENARIOS := near,agents,barrier,failover,links,leader
# The installed programs.
PROGRAMS := chancery chancery-agent chancery-load
INSTALLED := $(addprefix --bin ,$(PROGRAMS))
BENCHES := --release $(RELEASE) -p chancery-identity -p chancery-issuance -p chancery-raft-store -p chancery-spire-services --features chancery-agent/testing \
	--bench csr --bench issue --bench sync --bench storage --bench fan_out
# The measurements use the programs of `make dist`. Nothing is built if CHANCERY_BIN_DIR has them and chancery-figures.
GIVEN_FIGURES := $(if $(CHANCERY_BIN_DIR),$(wildcard $(CHANCERY_BIN_DIR)/chancery-figures))
FIGURES = $(or $(GIVEN_FIGURES),$$(scripts/bin-dir)/chancery-figures)
CARGO := cargo
PREFIX ?= $(or $(prefix),$(if $(filter 0,$(shell id -u)),/usr/local,$(HOME)/.local))
BUILD_DIST = scripts/progress $(CARGO) build --release $(RELEASE) $(INSTALLED)

# `--version` shows it.
install build dist portable bench figure-programs token-rate scaling estate: export CHANCERY_COMMIT = $(shell git rev-parse --short=12 HEAD 2>/dev/null)$(shell git diff --quiet HEAD 2>/dev/null || echo -dirty)

##@ Try it

help: ## this list
	@sed -n 's/^##@ \(.*\)/\n\1/p; s/^\([a-z-]*\):.*## \(.*\)/  make \1\t\2/p' $(MAKEFILE_LIST) | expand -t 25

demo: servers ## three nodes, a workload, a killed leader
	@CHANCERY_BIN_DIR="$${CHANCERY_BIN_DIR:-$$(scripts/bin-dir debug)}" scripts/demo

dev: servers ## a throwaway cluster for the tutorial, from the demo's build (ARGS: flags of `chancery dev`)
	@bin="$${CHANCERY_BIN_DIR:-$$(scripts/bin-dir debug)}"; \
		printf 'To use these programs in another terminal, first run:\n\n  export PATH="%s:$$PATH"\n\n' "$$bin" >&2; \
		PATH="$$bin:$$PATH" exec "$$bin/chancery" dev $(ARGS)

demo-nested: servers ## nested clusters: a root and two downstream clusters; the root is stopped, a leader killed
	@CHANCERY_BIN_DIR="$${CHANCERY_BIN_DIR:-$$(scripts/bin-dir debug)}" scripts/demo-nested

demo-swarm: setup-demo-swarm servers ## 1,000 AI agents call a tool server; the leader is killed, a task revoked
	@CHANCERY_BIN_DIR="$${CHANCERY_BIN_DIR:-$$(scripts/bin-dir debug)}" scripts/demo-swarm

demo-departments: setup-demo-departments servers ## three departments: people sign in, workloads connect, one department is suspended
	@CHANCERY_BIN_DIR="$${CHANCERY_BIN_DIR:-$$(scripts/bin-dir debug)}" scripts/demo-departments

##@ Build and install

install: ## build the optimised programs and copy them to PREFIX/bin (~/.local, or /usr/local for root)
	@scripts/install --check "$(PREFIX)"
	@scripts/setup release
	@scripts/progress $(CARGO) build --locked --release $(RELEASE) $(INSTALLED)
	@scripts/install "$(PREFIX)" $(PROGRAMS)

setup: ## install everything that the build and the tests need; compile RocksDB once
	@scripts/setup

setup-build setup-release setup-lint setup-demo setup-demo-swarm setup-demo-departments setup-basic:
	@scripts/setup $(@:setup-%=%)

build: setup-release ## every program, release mode
	@scripts/progress $(CARGO) build --release --bins $(RELEASE)

# The demos run development builds, which take a third of the time to compile; `make test` uses them again.
servers: setup-demo
	@scripts/progress $(CARGO) build $(SERVERS)

dist: setup-release ## the programs of `make install` and `make deb`; prints their folder
	@$(BUILD_DIST)
	@scripts/bin-dir

bin-dir: ## the folder of `make build`
	@scripts/bin-dir

# The programs print the references.
docs: $(if $(CHANCERY_BIN_DIR),,test-programs) ## the manual as a site with search, into dist/site (CHANCERY_BIN_DIR: programs that are built already)
	@scripts/packages python3:python3
	@bin="$${CHANCERY_BIN_DIR:-$$(scripts/bin-dir debug)}" && mdbook=$$(command -v mdbook || scripts/cargo-tool mdbook) && \
		python3 -B scripts/manual/check.py "$$bin" && python3 -B scripts/manual/build.py "$$mdbook" "$$bin" dist/site

clean: ## remove build output, not the RocksDB archive
	@$(CARGO) clean

##@ Check a change

fmt: ## format
	@$(CARGO) fmt --all

lint: setup-lint ## rustfmt, links of the manual, dependencies (licences, advisories, unused ones), shell, Python and Go files, clippy, rustdoc
	@$(CARGO) fmt --all --check
	@python3 -B -m unittest discover --quiet --start-directory scripts/manual
	@python3 -B scripts/manual/check.py
	@scripts/deny
	@shear=$$(scripts/cargo-tool shear) && "$$shear"
	@scripts/lint-scripts
	@$(CARGO) clippy $(DEV) --features chancery-tests/measure --all-targets --test planted -- -D warnings
	@RUSTDOCFLAGS="-D warnings" $(CARGO) doc $(DEV) --no-deps --quiet

test-programs: setup-basic
	@scripts/progress $(CARGO) build $(TESTED)

test: test-programs ## the tests that need only SoftHSM, without root (ONLY=text: those with it in their name)
	@scripts/test --profile basic $(DEV) $(ONLY)

# Before `setup`, which would install many packages.
is-root:
	@[ "$$(id -u)" = 0 ] || { echo "error: these tests need root; run them as root, best in a container" >&2; exit 1; }

test-integrations: is-root setup ## the tests with other people's programs, and those that need root (ONLY=text)
	@scripts/progress $(CARGO) build $(TESTED)
	@scripts/test --profile integrations $(DEV) $(ONLY)

##@ Long checks

test-long: is-root setup ## both with full counts, planted bugs and `make reliability`; takes hours
	@$(MAKE) --no-print-directory full-counts planted reliability

# ARGS go to nextest.
full-counts: is-root setup test-programs
	@CHANCERY_TEST_LONG=1 scripts/test --profile long $(DEV) $(ARGS)

fault-programs: setup-release setup
	@$(BUILD_FAULTS) $(RELEASE) --features chancery-node/faults --bin chancery --bin chancery-agent --bin chancery-faults
	@$(BUILD_FAULTS) $(SHIM)

reliability: fault-programs ## a fixed number of rounds of every fault; resumes after an interruption (SEED=n)
	@bin="$(FAULTS_BIN)"; "$$bin/chancery-faults" --counts full --seed $(or $(SEED),1) \
		--record "$$bin/reliability-$$(git rev-parse --short HEAD)-$(or $(SEED),1).jsonl"

faults: fault-programs ## faults on real processes for 20 minutes; needs root (ARGS="--list": which)
	@$(FAULTS_BIN)/chancery-faults $(ARGS)

random-operations: fault-programs ## administrators' operations during faults; needs root (ARGS="--seed 7 --rounds 20")
	@CHANCERY_BIN_DIR=$(FAULTS_BIN) tests/random-operations/run $(ARGS)

regions: fault-programs ## clusters with delay between regions, for ten minutes; needs root (ONLY=near,agents,barrier,failover,links,leader)
	@$(FAULTS_BIN)/chancery-faults --regions $(or $(ONLY),$(REGION_SCENARIOS))

sim: setup-build ## simulated clusters: SEED=n runs one again, SEEDS=n that many
	@CHANCERY_SIM_SEED=$(SEED) CHANCERY_SIM_SEEDS=$(SEEDS) \
		$(CARGO) test $(DEV) -p chancery-sim --test simulation -- --nocapture seeds_keep_every_invariant

planted: setup ## planted bugs: each must be caught (ONLY=name,name: these)
	@CHANCERY_PLANTED=$(or $(ONLY),all) $(CARGO) test $(DEV) --test planted -- --nocapture

fuzz: setup-build ## libFuzzer on every target for TIME seconds each (60); resumes (ONLY=name,name: these)
	@scripts/fuzz $(or $(TIME),60) $$(echo "$(ONLY)" | tr , ' ')

release-check: ## all long checks, in steps; resumes (ARGS="--list": what is left)
	@set -f; MAKEFLAGS= ARGS= scripts/release-check $(ARGS)

samples: is-root test-programs ## record what this release stores, for the tests of later ones (VERSION=X.Y.0)
	@scripts/packages strace:strace
	@tests/parts/record-samples $(or $(VERSION),$(error name the release, as in VERSION=0.6.0)) "$$(scripts/bin-dir debug)"
	@notes=$$(mktemp -d) && trap 'rm -r "$$notes"' EXIT && \
		CHANCERY_NOTE_PROPOSALS="$$notes" scripts/test $(DEV) -E 'package(chancery-raft-store) & test(/^apply::/)' && \
		CHANCERY_RECORD_PROPOSALS="$$notes" scripts/test $(DEV) -E 'test(/^recorded_logs::recorded_logs_have/)'

##@ Measure

bench: setup-release ## benchmarks of every component and the machine's limits, into docs/contributing/measurements.md
	@$(BUILD_DIST) --bin chancery-figures
	@scripts/progress $(CARGO) bench $(BENCHES) --no-run
	@records="$$(dirname "$$(scripts/bin-dir)")/criterion"; rm -rf "$$records"; \
		CRITERION_HOME="$$records" $(CARGO) bench $(BENCHES) && \
		"$$(scripts/bin-dir)/chancery-figures" benches --records "$$records"

figure-programs:
ifeq ($(GIVEN_FIGURES),)
	@$(MAKE) --no-print-directory setup-release setup
	@$(BUILD_DIST) --bin chancery-figures
endif

cluster-bench: figure-programs ## benchmark three nodes of `make dist` and the machine's limits, into docs/contributing/measurements.md
	@$(FIGURES) cluster $(ARGS)

compare: ## costs beside SPIRE's and etcd's, into docs/contributing/benchmarks.md (SPIRE_BIN_DIR, ETCD_BIN_DIR, OTHER_BIN_DIR: folders with programs)
	@[ -n "$(SPIRE_BIN_DIR)$(if $(ARGS),given)" ] || { echo "error: set SPIRE_BIN_DIR to the folder with spire-server and spire-agent" >&2; exit 1; }
	@$(MAKE) --no-print-directory figure-programs
	@$(FIGURES) compare $(if $(SPIRE_BIN_DIR),--spire "$(SPIRE_BIN_DIR)") $(if $(ETCD_BIN_DIR),--etcd "$(ETCD_BIN_DIR)") \
		$(if $(OTHER_BIN_DIR),--other "$(OTHER_BIN_DIR)") $(ARGS)
	@python3 -B scripts/manual/chart.py

compare-release: figure-programs ## fails if an operation costs over 10 % more than in the last release (OTHER_BIN_DIR=folder with other programs)
	@other="$(or $(OTHER_BIN_DIR),$$(scripts/last-release --dist))" && $(FIGURES) release --other "$$other" $(ARGS)

token-rate: setup-release setup ## signing rate of the nodes compared with that of their PKCS#11 token, at three token speeds
	@$(BUILD_DIST) --bin chancery-token-rate
	@scripts/progress $(CARGO) build --release $(SHIM)
	@$$(scripts/bin-dir)/chancery-token-rate $(ARGS)

scaling: setup-release setup ## signing rate of 1, 2 and 4 downstream clusters of one root
	@$(BUILD_DIST) --bin chancery-scaling
	@$$(scripts/bin-dir)/chancery-scaling $(ARGS)

estate: setup-release setup-demo ## ten million workloads in ten departments, and a rotation of their root; 16 GiB of memory (ARGS="--help": sizes)
	@$(BUILD_DIST) --bin chancery-estate
	@$$(scripts/bin-dir)/chancery-estate $(ARGS)

fleet: ## 50,000 hosts on three servers, and the loss of one; over 20 minutes on two cores (ARGS="--help": sizes)
	@[ -n "$$CHANCERY_BIN_DIR" ] || $(MAKE) --no-print-directory dist >&2
	@CHANCERY_BIN_DIR="$${CHANCERY_BIN_DIR:-$$(scripts/bin-dir)}" scripts/fleet $(ARGS)

##@ Packages

include packaging.mk
