# The front door. `make help` lists what can be done here.
#
# Everything is built in Cargo's release profile, and everything that links RocksDB is built with
# --workspace: RocksDB takes minutes to compile, and Cargo would compile it again for another profile
# or another choice of features.

.DEFAULT_GOAL := build
SHELL := /bin/sh
CARGO ?= cargo
export CARGO

# Programs that end up in bin/. The first ones are all that a cluster needs. The last one needs 50 libraries that no other
# one needs, so only `make s3` and the packages build it.
CLUSTER := tinykv-server tinyscheduler-server tinykv-ctl tinykv-playground
PROGRAMS := $(CLUSTER) tinykv-gateway tinykv-bench
S3 := tinykv-ctl-s3
CORES := $(shell getconf _NPROCESSORS_ONLN)
TARGET_DIR := $(or $(CARGO_TARGET_DIR),target)

.PHONY: build
build: packages ## build all programs in release mode, into bin/
	@scripts/first-build "$(TARGET_DIR)" "6 to 18"
	$(call programs,$(PROGRAMS) $(notdir $(wildcard bin/$(S3))))

# Of all packages, so that features are the same whatever is built. A program that runs can be replaced.
define programs
$(CARGO) build --release --workspace $(1:%=--bin %)
@mkdir -p bin
@for program in $(1); do cp -f "$(TARGET_DIR)/release/$$program" bin/ && echo "bin/$$program" || exit 1; done
endef

.PHONY: s3
s3: build ## also build tinykv-ctl-s3, which tinykv-ctl needs for backups in S3
	$(call programs,$(S3))

.PHONY: packages
packages: ## install the C++ compiler and libclang, or print what to install
	@scripts/system-packages

# The packages run on machines without a compiler. scripts/package says what they contain.
PACKAGES := $(TARGET_DIR)/packages
pack = scripts/package $(1) $(PACKAGES) $(PROGRAMS:%=bin/%) bin/$(S3)
.PHONY: package deb image
package: s3 ## pack the programs into a tarball for other machines, and check the tarball
	@package=$$($(call pack,tar)) && scripts/check-package "$$package"
deb: s3 ## pack the programs into a package for Debian, and check the package
	@scripts/system-packages dpkg-shlibdeps:dpkg-dev
	@package=$$($(call pack,deb)) && scripts/check-package "$$package"
image: s3 ## pack the programs into an image for podman and Docker
	@scripts/system-packages dpkg-shlibdeps:dpkg-dev mmdebstrap:mmdebstrap
	@$(call pack,image)

.PHONY: playground
playground: packages ## start a cluster to try out: a scheduler and STORES (3) stores, until ctrl-c; TLS=1 encrypts it
	@scripts/first-build "$(TARGET_DIR)" "5 to 17"
	$(call programs,$(CLUSTER))
	@bin/tinykv-playground --stores $(or $(STORES),3) $(if $(TLS),--tls)

.PHONY: etcd
etcd: ## download Debian's etcd for tests and benchmarks, without installing it
	@scripts/debian-programs "$(TARGET_DIR)/debian" etcd etcd-server etcd-client

.PHONY: redis
redis: ## download Debian's redis for benchmarks, without installing it
	@scripts/debian-programs "$(TARGET_DIR)/debian" redis-server redis-server redis-tools libatomic1 libjemalloc2 liblzf1

.PHONY: compiler
compiler: ## install a C compiler, which is enough for the parts without RocksDB
	@scripts/system-packages --without-rocksdb

.PHONY: verify
verify: lint test ## run lint and test, which every change must pass

.PHONY: lint
lint: packages ## check format, clippy, documentation and the repository's rules; changes no file
	$(CARGO) fmt --all --check
	$(CARGO) clippy --release --workspace --all-targets -- -D warnings
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --release --workspace --no-deps --document-private-items
	scripts/run-tests --workspace --test tidy

.PHONY: fix
fix: packages ## apply clippy's suggestions, and format the code
	$(CARGO) clippy --release --workspace --all-targets --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all

.PHONY: test
test: packages etcd ## run all test suites but e2e, then simulate Raft groups for a minute
	@scripts/first-build "$(TARGET_DIR)" "17 to 45"
	@echo "Step 1 of 2: compile and run all test suites."
	scripts/run-tests --side-by-side --workspace
	@echo "Step 2 of 2: simulate Raft groups with new random seeds for one minute."
	@# The suites have built this program.
	$(TARGET_DIR)/release/simulate-raft --seconds 60 --cores $(CORES)

.PHONY: e2e
e2e: build ## test clusters of real processes: crashes, pauses, full disks, new and removed stores; ONLY=one_test, EARLIER=folder_of_programs to upgrade from
	$(if $(EARLIER),EARLIER="$(abspath $(EARLIER))") scripts/run-tests --workspace --test e2e $(ONLY) -- --test-threads 2

.PHONY: e2e-hosts
e2e-hosts: ## follow docs/operations word by word on machines in namespaces: install, lose and replace them; needs Debian and root
	@tests/e2e/hosts/run
	@$(MAKE) --no-print-directory deb
	@scripts/system-packages mmdebstrap:mmdebstrap
	@tests/e2e/hosts/run "$$(ls -t $(PACKAGES)/tinykv_*.deb | head -n 1)" $(PACKAGES)/empty-machine.tar

.PHONY: browser check-http
browser: build ## test the console in Debian's chromium: its buttons, and its pages on small and large screens
	@scripts/system-packages chromium:chromium chromedriver:chromium-driver
	scripts/run-tests --workspace --test browser -- --test-threads 1
check-http: build ## send thousands of generated requests to the HTTP interface, and hold the responses against its description
	scripts/check-http "$(TARGET_DIR)/schemathesis"

.PHONY: abuse
abuse: build ## let hostile clients attack a store and a scheduler: SECONDS (10) for each attack
	ABUSE=$(or $(SECONDS),10) scripts/run-tests --workspace --test abuse -- --nocapture

# None of these needs RocksDB. But if the whole workspace is built, they use its libraries.
# The first 200 seeds of whole stores are a test; here are more.
.PHONY: simulate soak simulate-raft check-raft mutants
run = $(CARGO) build --release $(if $(wildcard $(TARGET_DIR)/release/tinykv-server),--workspace,-p sim) --bin $(1) && \
	$(TARGET_DIR)/release/$(1)
SIMULATE = $(call run,simulate) $(if $(filter hard,$(WORLD)),--hard 1)
simulate: compiler ## simulate clusters: 200 seeds, or new ones for SECONDS; SEED=n repeats one and prints LINES of events; BANK=n, WORLD=hard, SCHEDULER=real
	$(SIMULATE) $(if $(filter real,$(SCHEDULER)),--real-scheduler 1) $(if $(BANK),--bank $(BANK) $(if $(LINES),--lines $(LINES)),$(if $(SEED),--seed $(SEED) $(if $(LINES),--lines $(LINES)),$(if $(SECONDS),--seconds $(SECONDS),--from $(or $(FROM),1) --count $(or $(COUNT),200)) --cores $(CORES)))
soak: compiler ## simulate clusters with new seeds for SECONDS (3600), and continue after a failure
	$(SIMULATE) --seconds $(or $(SECONDS),3600) --cores $(CORES) --keep-going 1
simulate-raft: compiler ## simulate Raft groups with new seeds for SECONDS (120); SEED=n repeats one and prints LINES of events
	$(call run,simulate-raft) $(if $(SEED),--seed $(SEED) $(if $(LINES),--lines $(LINES)),--seconds $(or $(SECONDS),120) --cores $(CORES))
check-raft: compiler ## check all histories of three and four Raft nodes within bounds: up to a million states each, or for SECONDS
	$(call run,check-raft) $(if $(SECONDS),--seconds $(SECONDS))
mutants: packages ## insert known bugs one by one, and show which tests find them
	$(CARGO) run --release -p sim --features mutants --bin raft-mutants
	$(CARGO) run --release -p sim --features mutants --bin store-mutants
	scripts/run-mutants

.PHONY: fuzz
FUZZ_CASES ?= 1000000
fuzz: packages ## pass random bytes to every decoder of network input: FUZZ_CASES (1000000) for each
	FUZZ_CASES=$(FUZZ_CASES) scripts/run-tests -p raft --lib any_bytes
	FUZZ_CASES=$(FUZZ_CASES) scripts/run-tests -p coprocessor --no-default-features --lib any_bytes
	FUZZ_CASES=$(FUZZ_CASES) scripts/run-tests --workspace --test fuzz --test served any_bytes
	PROPTEST_CASES=$(FUZZ_CASES) scripts/run-tests -p codec --lib no_bytes_make_a_decoder_panic

# The course, by lesson. Lessons about one crate build without RocksDB. Those about clusters run in
# simulated time, on SEEDS (5) seeds from SEED (1) on, and then, unless REAL=0, on real threads and disks.
COURSE := scripts/run-tests --workspace --test course
one_test = $(if $(ONLY),tests::$@::$(ONLY) -- --exact,$@)
define cluster_lesson
	@scripts/first-build "$(TARGET_DIR)" "6 to 18"
	$(if $(filter-out 0,$(or $(SEEDS),5)),SEEDS=$(or $(SEEDS),5) $(COURSE) $@$(if $(ONLY),::$(ONLY) -- --exact))
	$(if $(filter-out 0,$(or $(REAL),1)),BACKEND=real $(COURSE) $@$(if $(ONLY),::$(ONLY)) -- --test-threads 2 $(if $(ONLY),--exact))
endef

.PHONY: project2a project2aa project2ab project2ac project2b project2c project2
project2aa project2ab project2ac project3a: compiler ## course: one lesson about Raft; ONLY=one_test
	scripts/run-tests -p raft --lib $(one_test)
project2a: compiler ## course: lessons 2AA, 2AB and 2AC
	scripts/run-tests -p raft --lib project2a
project2b project3b: packages ## course: one lesson about clusters; SEED=n SEEDS=n REAL=0 ONLY=one_test
	$(cluster_lesson)
project2c: packages ## course: snapshots, in Raft and in clusters; the same variables
	$(if $(ONLY),,scripts/run-tests -p raft --lib $@)
	$(cluster_lesson)
project2: project2a project2b project2c ## course: all of project 2

.PHONY: project3a project3b project3c project3
project3c: compiler ## course: heartbeats and balancing of the scheduler
	scripts/run-tests -p scheduler --no-default-features --lib --test served project3c
project3: project3a project3b project3c ## course: all of project 3

.PHONY: project1 project4 project4a project4b project4c
project1 project4a project4b project4c: compiler ## course: raw calls, or one lesson about transactions; ONLY=one_test
	scripts/run-tests -p storage --no-default-features --lib $(one_test)
project4: compiler ## course: lessons 4A, 4B and 4C
	scripts/run-tests -p storage --no-default-features --lib project4

.PHONY: bench bench-cluster bench-coprocessor bench-engine bench-micro bench-raft bench-raftstore bench-scheduler bench-storage bench-trials
bench: bench-micro bench-coprocessor bench-engine bench-raft bench-raftstore bench-scheduler bench-storage bench-cluster bench-trials ## run all benchmarks
# SECONDS and ROUNDS of each run; what bench-raftstore says of the bare disks is the ceiling of all of these.
LOAD = bin/tinykv-bench --playground 3 --debian $(TARGET_DIR)/debian --seconds $(or $(SECONDS),10) \
	--rounds $(or $(ROUNDS),3) --note "commit $$(git rev-parse --short HEAD 2>/dev/null || echo unknown)"
bench-cluster: build etcd redis ## measure a cluster of three stores, compared with etcd, redis and a server without storage
	$(LOAD) --batched --peer etcd,redis,bare --workload put,get --clients 1,256 --json $(TARGET_DIR)/bench-raw.json --html $(TARGET_DIR)/bench-raw.html
	$(LOAD) --peer etcd --workload scan --scan-rows 100 --clients 8
	$(LOAD) --peer etcd --workload scan --scan-rows 1000 --clients 8
	$(LOAD) --workload timestamps --clients 256
	$(LOAD) --tls --batched --workload put,get --clients 256
	$(LOAD) --batched --transactions --workload put,pairs,bank,ycsb-f --clients 256 --json $(TARGET_DIR)/bench-txn.json --html $(TARGET_DIR)/bench-txn.html
# Each trial starts clusters of its own. A quick look: SECONDS=2 ROUNDS=1 KILLS=2 ENDURANCE=30.
bench-trials: build etcd ## measure the effects of crashes, snapshots and long load, compared with targets; ONLY=some_trials
	bin/tinykv-bench trial $(or $(ONLY),all) --debian $(TARGET_DIR)/debian --seconds $(or $(SECONDS),10) \
		--rounds $(or $(ROUNDS),3) --kills $(or $(KILLS),10) --endurance $(or $(ENDURANCE),600)
bench-micro: packages ## measure single calls of every crate; ONLY=part_of_name, QUICK=1
	$(CARGO) bench --workspace --bench micro -- $(if $(QUICK),--quick) $(ONLY)
bench-engine: packages ## measure the engine crate, compared with RocksDB alone
	$(CARGO) bench --workspace --bench engine
bench-coprocessor: packages ## measure query plans, compared with a plain scan of a million rows
	$(CARGO) bench --workspace --bench coprocessor
bench-raft: ## measure the Raft crate, compared with raft-rs; needs protoc
	@scripts/system-packages protoc:protobuf-compiler
	$(CARGO) run --release --manifest-path tests/benches/raft-bench/Cargo.toml
bench-raftstore: packages ## measure replication, compared with the disks alone
	$(CARGO) bench --workspace --bench raftstore
bench-storage: packages ## measure transactions, and a node compared with a server without storage
	$(CARGO) bench --workspace --bench storage --bench serving
bench-scheduler: packages etcd ## measure the scheduler, compared with Debian's etcd
	$(CARGO) bench --workspace --bench scheduler

.PHONY: audit
audit: ## check licences and sources of the dependencies, and known weaknesses if their list can be reached
	@$(CARGO) deny --version >/dev/null 2>&1 || $(CARGO) install --locked cargo-deny
	$(CARGO) deny check licenses bans sources
	@if $(CARGO) deny fetch db; then $(CARGO) deny check advisories; \
	else echo "Left out: the list of known weaknesses cannot be reached."; fi

.PHONY: help
help: ## show this list
	@awk -F ':.*## ' '/^[a-z0-9 -]+:.*## / { sub(/ compiler$$| packages$$/, "", $$1); sub(/:$$/, "", $$1); printf "make %-34s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)
