# `make help` lists the commands. Plain Cargo works too; make also installs what Cargo cannot, and fills bin/.

.DEFAULT_GOAL := build
SHELL := /bin/sh
CARGO ?= cargo
export CARGO

PROGRAMS := tinykv-server tinyscheduler-server tinykv-ctl tinykv-playground tinykv-gateway tinykv-bench
CLUSTER := $(filter-out tinykv-gateway tinykv-bench,$(PROGRAMS))
TARGET_DIR := $(or $(CARGO_TARGET_DIR),target)
TEST := scripts/run-tests

# Builds the binaries $(1) with the options $(2), and copies them from the directory $(3). A running binary can be replaced.
# An optimised binary in bin/ stays until the next release build.
define programs
@scripts/first-build "$(TARGET_DIR)" "$(if $(filter debug,$(3)),7 to 12,15 to 30)"
$(CARGO) build $(1:%=--bin %) $(2)
@mkdir -p bin
@for program in $(1); do [ $(3) = debug ] && cmp -s "$(TARGET_DIR)/release/$$program" "bin/$$program" && continue; \
	cp -f "$(TARGET_DIR)/$(3)/$$program" bin/ && echo "bin/$$program" || exit 1; done
endef
RELEASED := --release -p tinykv
# With these, all libraries have the same features as in `make test`, which then compiles none of them again. The playground
# needs neither jemalloc nor the load generator.
AS_TESTED := --no-default-features --features coprocessor/testing,tinykv-codec/testing,tinykv-security/testing

## Run

.PHONY: playground playground-binaries build s3 package deb image
PLAYGROUND_PROFILE = $(if $(RELEASE),release,debug)
playground-binaries: packages
	$(call programs,$(CLUSTER),$(if $(RELEASE),$(RELEASED),$(AS_TESTED)),$(PLAYGROUND_PROFILE))
playground: playground-binaries $(if $(SCHEDULERS),etcd) ## a cluster with a prompt; STORES=3 SCHEDULERS=3 TLS=1 RELEASE=1
	@PATH="$$PATH:$(abspath $(TARGET_DIR))/debian/usr/bin" "$(TARGET_DIR)/$(PLAYGROUND_PROFILE)/tinykv-playground" \
		--stores $(or $(STORES),3) --schedulers $(or $(SCHEDULERS),1) $(if $(TLS),--tls)
build s3: packages ## all binaries into bin/; s3 adds backups in S3
	$(call programs,$(PROGRAMS),$(RELEASED) $(if $(filter s3,$@),--features s3),release)

PACKAGES := $(TARGET_DIR)/packages
pack = scripts/package $(1) $(PACKAGES) $(PROGRAMS:%=bin/%)
package deb image: s3 python ## a tarball, a Debian package, a container image
package:
	@package=$$($(call pack,tar)) && scripts/check-package "$$package"
deb:
	@scripts/system-packages dpkg-shlibdeps:dpkg-dev
	@package=$$($(call pack,deb)) && scripts/check-package "$$package"
image:
	@scripts/system-packages dpkg-shlibdeps:dpkg-dev mmdebstrap:mmdebstrap
	@$(call pack,image)

.PHONY: book experiments
experiments: compiler ## records the traces of the handouts again, with and without each rule
	RECORDS=docs/course/experiments tools/skeleton/check experiments
book: python skeleton ## the documentation, as a site with search
	@$(SKELETON) pages
	@mdbook --version >/dev/null 2>&1 || $(CARGO) install --locked mdbook --version '^0.5'
	scripts/book "$(TARGET_DIR)/book"

# The course (docs/course/README.md)

# Not every shell expands the tilde in DIR=~/directory.
workspace = $(patsubst ~/%,$(HOME)/%,$(DIR))

SKELETON := "$(TARGET_DIR)/debug/skeleton"

.PHONY: course progress hint skeleton
course: skeleton ## a skeleton to fill in; DIR=../my-tinykv FROM=3a BUG=n
	@$(SKELETON) course "$(workspace)" "$(FROM)" "$(BUG)"
	@$(CARGO) update --quiet --workspace --manifest-path "$(workspace)/Cargo.toml"
project%: skeleton ## the tests of lesson 1, 2aa, ... 6e; ONLY=test SEED=n REAL=0 TRACE=1
	@$(SKELETON) project $*
progress: skeleton ## the state of all lessons; JSON=1 SEED=n SEEDS=n
	@$(SKELETON) progress
hint: skeleton ## the next of three hints for a function; FOR=Raft::campaign
	@$(SKELETON) hint "$(FOR)"
# It is not started by `cargo run`, whose variables would make the Cargo that it calls compile some libraries again.
skeleton: compiler
	@$(CARGO) build -p skeleton $$([ ! -e $(SKELETON) ] || echo --quiet)

## Check (docs/internals/testing.md)

.PHONY: lint fix audit test test-binaries test-all test-long test-docs test-course test-clients test-etcd test-etcd-layer e2e chaos matrix model browser abuse check-http e2e-hosts mutants fuzz
lint fix audit: ## check the code, format it, check its dependencies
lint: packages
	$(CARGO) fmt --all --check
	scripts/mutants --check
	$(CARGO) clippy --all-targets --features e2e,criterion -- -D warnings
	@# --all-targets leaves out the targets with `test = false` or `bench = false`, and overrides a pattern.
	$(CARGO) clippy --test '*' --bench '*' --features e2e,criterion -- -D warnings
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --keep-going --no-deps --lib --features s3 --document-private-items
	$(TEST) --test tidy --test lessons
fix: packages
	$(CARGO) clippy --all-targets --features e2e,criterion --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all
audit:
	@$(CARGO) deny --version >/dev/null 2>&1 || $(CARGO) install --locked cargo-deny
	$(CARGO) deny --workspace check licenses bans sources
	@if $(CARGO) deny fetch db; then $(CARGO) deny --workspace check advisories; \
	else echo "Skipped: the advisory database is unreachable."; fi

# Twice as many tests at a time as there are cores, because many of them wait for servers.
THREADS = --test-threads $$((2 * $$(getconf _NPROCESSORS_ONLN)))
test: packages etcd ## unit tests, the course, some seeds
	@scripts/first-build "$(TARGET_DIR)" "15 to 30"
	$(TEST) --no-fail-fast -- $(THREADS)
	@# The one test of the Go course that needs several scheduler processes.
	$(TEST) --test binaries failover_takes_at_most_two_leases
	@echo "make test-binaries tests real clusters with crashes, in five minutes."
	@echo "make test-all adds long simulations, the tutorial, the skeleton, clusters under faults, S3, a browser, and foreign and hostile clients."
test-binaries: packages etcd ## the binaries, as real clusters with crashes; ONLY=word
	$(TEST) --no-fail-fast --test binaries --test model --test scenarios $(ONLY) -- $(THREADS)

# These measure times, or fill all cores, so they never run at the same time.
.NOTPARALLEL:
# These use the dev profile, as CI does, unless RELEASE=1 is set.
TEST_IN_PROFILE = $(TEST) $(if $(RELEASE),--release)
E2E = $(TEST_IN_PROFILE) --features e2e --test e2e
test-all abuse: RELEASE := 1
test-all: test test-binaries test-long test-docs test-course e2e chaos matrix model browser abuse check-http test-clients test-etcd test-etcd-layer ## test, test-binaries, and those of the next nine lines
test-long test-docs e2e: packages ## many seeds; the tutorial; directed faults and S3
test-long:
	$(TEST) --release --test long
	for simulation in raft stores "stores --hard" "stores --real-scheduler" bank serializable etcd; do \
		$(CARGO) run --release --bin simulate -- $$simulation --seconds $(or $(SECONDS),60) || exit 1; done
test-docs:
	$(TEST) --test docs
test-course: packages ## every lesson and its common mistakes, in a new skeleton; ONLY=part
	tools/skeleton/check $(ONLY)
e2e:
	$(if $(EARLIER),EARLIER="$(abspath $(EARLIER))") $(E2E) $(ONLY) -- --test-threads 2 --skip abuse:: --skip browser:: \
		$(if $(filter 0,$(shell id -u)),,--skip disk:: && echo "Left out: the test of a full disk, which needs root.")
chaos: packages ## random faults under load; SECONDS=300 SEED=n ONLY=Pause SCHEDULERS=1 RELEASE=1
	@scripts/system-packages gdb:gdb strace:strace $(if $(filter 0,$(shell id -u)),nft:nftables)
	CHAOS_SECONDS=$(or $(SECONDS),300) $(TEST_IN_PROFILE) --test chaos -- --nocapture
	@$(if $(ONLY),,$(MAKE) --no-print-directory matrix CELLS=$$((2 + $(or $(SECONDS),300) / 100)))
matrix: packages etcd ## every fault of a file, link or server; ONLY=words CELLS=n SEED=n; needs root
	@scripts/system-packages strace:strace ip:iproute2
	$(TEST_IN_PROFILE) --test matrix -- --nocapture --test-threads 1
model: packages ## random commands of an administrator; SEEDS=100 SEED=n
	SEEDS=$(or $(SEEDS),$(if $(SEED),1,100)) $(TEST) --release --features e2e --test model new_seeds
browser abuse check-http: packages ## the console; hostile clients; the HTTP interface
browser:
	@scripts/system-packages chromium:chromium chromedriver:chromium-driver
	$(E2E) browser:: -- --test-threads 1
abuse:
	ABUSE=$(or $(SECONDS),10) $(E2E) abuse:: -- --nocapture
check-http: s3
	scripts/check-http "$(TARGET_DIR)/schemathesis"
test-clients: $(if $(BIN),,build) ## TiKV's clients; ONLY=part BIN=directory QUICK=1
	BIN="$(BIN)" QUICK="$(QUICK)" tests/clients/run $(ONLY)
test-etcd: packages ## the schedulers with the current etcd; needs Go
	scripts/current-etcd "$(abspath $(TARGET_DIR))/current/etcd"
	ETCD="$(abspath $(TARGET_DIR))/current/etcd" $(TEST) --test binaries --test served -- supervised:: failover:: forward::
test-etcd-layer: $(if $(BIN),,build) ## etcd, Kubernetes, Patroni; ONLY=part BIN=directory QUICK=1
	BIN="$(BIN)" QUICK="$(QUICK)" tests/clients/etcd-layer/run $(ONLY)
e2e-hosts: ## docs/operate, in namespaces; needs root
	@tests/e2e/hosts/run
	@$(MAKE) --no-print-directory deb
	@scripts/system-packages mmdebstrap:mmdebstrap
	@tests/e2e/hosts/run "$$(ls -t $(PACKAGES)/tinykv_*.deb | head -n 1)" $(PACKAGES)/empty-machine.tar

FUZZ_CASES ?= 1000000
mutants fuzz: packages ## mutation tests; random bytes for the decoders
mutants:
	scripts/mutants $(ONLY)
fuzz:
	FUZZ_CASES=$(FUZZ_CASES) PROPTEST_CASES=$(FUZZ_CASES) $(TEST) --release --lib --test served \
		$(addprefix -p ,tinykv tinykv-codec raft coprocessor server-common server scheduler) -- fuzzed_

## Simulate (docs/internals/simulation.md)

SIMULATE = $(CARGO) run --release --bin simulate --
option = $(if $($(2)),--$(1) $($(2)))
seeds = $(call option,seed,SEED) $(call option,from,FROM) $(call option,count,COUNT) $(call option,lines,LINES)
scenario = $(if $(filter hard,$(SCENARIO)),--hard) $(if $(filter real,$(SCHEDULER)),--real-scheduler)

.PHONY: simulate simulate-bank simulate-serializable simulate-etcd soak simulate-raft check-raft
simulate simulate-bank: ## stores; transactions; SEED=n SECONDS=n SCENARIO=hard
simulate-serializable: ## a search for dependency cycles; the same options
simulate-etcd: ## the etcd layer; the same options
simulate simulate-bank simulate-serializable simulate-etcd: packages
	$(SIMULATE) $(if $(filter simulate,$@),stores,$(@:simulate-%=%)) $(scenario) $(seeds) $(call option,seconds,SECONDS)
soak: packages
	$(SIMULATE) stores $(scenario) --seconds $(or $(SECONDS),3600) --keep-going
simulate-raft check-raft: packages ## Raft groups: random histories; all short ones
simulate-raft:
	$(SIMULATE) raft $(seeds) $(call option,steps,STEPS) --seconds $(or $(SECONDS),120)
check-raft:
	$(SIMULATE) check-raft $(call option,seconds,SECONDS)

## Measure (docs/operate/performance.md)

.PHONY: bench bench-clients bench-cluster bench-scenarios bench-micro
bench: bench-micro bench-cluster bench-scenarios ## all benchmarks
bench-cluster bench-scenarios: ## three stores beside etcd; crashes and long load
# SECONDS and ROUNDS of each run; the raw disk rates that bench-raftstore reports are the upper bound.
LOAD = bin/tinykv-bench --playground 3 --debian $(TARGET_DIR)/debian --seconds $(or $(SECONDS),10) \
	--rounds $(or $(ROUNDS),3) --note "commit $$(git rev-parse --short HEAD 2>/dev/null || echo unknown)"
bench-cluster: build etcd
	$(LOAD) --batched --peer etcd,bare --workload put,get --clients 1,256 --json $(TARGET_DIR)/bench-raw.json --html $(TARGET_DIR)/bench-raw.html
	$(LOAD) --peer etcd --workload scan --scan-rows 100 --clients 8
	$(LOAD) --peer etcd --workload scan --scan-rows 1000 --clients 8
	$(LOAD) --workload timestamps --clients 256
	$(LOAD) --tls --batched --workload put,get --clients 256
	$(LOAD) --batched --transactions --peer etcd --workload put --keys 2 --clients 32
	$(LOAD) --batched --transactions --peer etcd --workload put,get,pairs,bank,ycsb-f --clients 256 --json $(TARGET_DIR)/bench-txn.json --html $(TARGET_DIR)/bench-txn.html
# Each scenario starts clusters of its own. A quick look: SECONDS=2 ROUNDS=1 KILLS=2 ENDURANCE=30.
bench-scenarios: packages etcd
	$(CARGO) bench --bench scenarios -- $(or $(ONLY),all) --debian $(TARGET_DIR)/debian --seconds $(or $(SECONDS),10) \
		--rounds $(or $(ROUNDS),3) --kills $(or $(KILLS),10) --endurance $(or $(ENDURANCE),600) \
		$(if $(ENDURANCE),--steady $(ENDURANCE) --watch $(ENDURANCE))
bench-clients: $(if $(BIN),,build) etcd
	PATH="$(abspath $(TARGET_DIR))/debian/usr/bin:$$PATH" tests/benches/clients/run $(or $(SECONDS),10) $(or $(ROUNDS),3)
bench-micro: packages
	$(CARGO) bench --features criterion --bench micro -- $(if $(QUICK),--quick) $(ONLY)

# What the commands above need. etcd is unpacked into the target directory, not installed.
.PHONY: packages python compiler etcd help
packages:
	@scripts/system-packages
python:
	@scripts/system-packages --without-rocksdb python3:python3
compiler:
	@scripts/system-packages --without-rocksdb >&2
etcd:
	@scripts/debian-programs "$(TARGET_DIR)/debian" etcd etcd-server etcd-client

COMMON := playground build course project% progress hint test lint simulate bench
help:
	@awk -F ':.*## ' -v common="$(COMMON)" '/^## / { rest = rest substr($$0, 4) "\n" } \
		/^[a-z0-9 %-]+:.*## / { split($$1, names, " "); gsub(/ /, ", ", $$1); line = sprintf("  %-28s %s\n", $$1, $$2); \
			if (index(" " common " ", " " names[1] " ")) first[names[1]] = line; else rest = rest line } \
		END { print "Start here"; count = split(common, order, " "); \
			for (n = 1; n <= count; n++) printf "%s", first[order[n]]; printf "\n%s", rest }' $(MAKEFILE_LIST)
