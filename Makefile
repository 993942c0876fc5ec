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
@scripts/first-build "$(TARGET_DIR)" "$(if $(filter debug,$(3)),3 to 10,7 to 25)"
$(CARGO) build $(1:%=--bin %) $(2)
@mkdir -p bin
@for program in $(1); do [ $(3) = debug ] && cmp -s "$(TARGET_DIR)/release/$$program" "bin/$$program" && continue; \
	cp -f "$(TARGET_DIR)/$(3)/$$program" bin/ && echo "bin/$$program" || exit 1; done
endef
RELEASED := --release -p tinykv
# With these, all libraries have the same features as in `make test`, which then compiles none of them again. The playground
# needs neither jemalloc nor the load generator.
AS_TESTED := --no-default-features --features coprocessor/testing,tinykv-security/testing

# Runs the variant $(2) of a target. Its commands are in the variable $(1).$(2).
variants = $(sort $(patsubst $(1).%,%,$(filter $(1).%,$(.VARIABLES))))
variant = $(or $($(1).$(2)),$(error There is no $(1) "$(2)". Choose one of: $(call variants,$(1))))
option = $(if $($(2)),--$(1) $($(2)))
AGAIN = $(MAKE) --no-print-directory

## Run

.PHONY: playground playground-binaries build package book
PLAYGROUND_PROFILE = $(if $(RELEASE),release,debug)
playground-binaries: packages
	$(call programs,$(CLUSTER),$(if $(RELEASE),$(RELEASED),$(AS_TESTED)),$(PLAYGROUND_PROFILE))
playground: playground-binaries $(if $(SCHEDULERS)$(findstring --schedulers,$(OPTIONS)),etcd) ## a cluster with a prompt; STORES=3 SCHEDULERS=3 TLS=1 RELEASE=1
	@PATH="$$PATH:$(abspath $(TARGET_DIR))/debian/usr/bin" "$(TARGET_DIR)/$(PLAYGROUND_PROFILE)/tinykv-playground" \
		$(call option,stores,STORES) $(call option,schedulers,SCHEDULERS) $(if $(TLS),--tls) $(OPTIONS)
build: packages ## all binaries into bin/ (the default); S3=1 adds backups in S3
	$(call programs,$(PROGRAMS),$(RELEASED) $(if $(S3),--features s3),release)

PACKAGES := $(TARGET_DIR)/packages
pack = scripts/package $(1) $(PACKAGES) $(PROGRAMS:%=bin/%)
format.tar = package=$$($(call pack,tar)) && scripts/check-package "$$package"
format.deb = scripts/system-packages dpkg-shlibdeps:dpkg-dev && package=$$($(call pack,deb)) && scripts/check-package "$$package"
format.image = scripts/system-packages dpkg-shlibdeps:dpkg-dev buildah:buildah $(if $(BASE),,mmdebstrap:mmdebstrap) && BASE=$(BASE) $(call pack,image)
package: ## a tarball; FORMAT=deb or FORMAT=image
	@$(AGAIN) build S3=1
	@$(call variant,format,$(or $(FORMAT),tar))

book: python skeleton ## the documentation, as a site with search
	@$(SKELETON) pages
	@mdbook --version >/dev/null 2>&1 || $(CARGO) install --locked mdbook --version '^0.5'
	scripts/book "$(TARGET_DIR)/book"

## The course (docs/course/README.md)

# Not every shell expands the tilde in DIR=~/directory.
workspace = $(patsubst ~/%,$(HOME)/%,$(DIR))

SKELETON := "$(TARGET_DIR)/debug/skeleton"

.PHONY: course progress hint grade skeleton
course: skeleton ## a skeleton to fill in; DIR=../my-tinykv FROM=3a BUG=n
	@$(SKELETON) course "$(workspace)" "$(FROM)" "$(BUG)"
	@$(CARGO) update --quiet --workspace --manifest-path "$(workspace)/Cargo.toml"
project%: skeleton ## the tests of lesson 1, 2aa, ... 7c; ONLY=test SEED=n SECONDS=n REAL=0 TRACE=1
	@$(SKELETON) project $*
progress: skeleton ## the state of all lessons; JSON=1 SEED=n SEEDS=n
	@$(SKELETON) progress
hint: skeleton ## the next of three hints for a function; FOR=Raft::campaign
	@$(SKELETON) hint "$(FOR)"
grade: skeleton ## points for a directory of submissions; DIR=../class LESSONS=2a,2b SEED=n SEEDS=n
	@$(SKELETON) grade "$(workspace)"
# It is not started by `cargo run`, whose variables would make the Cargo that it calls compile some libraries again.
skeleton: compiler
	@$(CARGO) build -p skeleton $$([ ! -e $(SKELETON) ] || echo --quiet)

## Check (docs/internals/testing.md)

.PHONY: lint fix audit test chaos mutants simulate bench
lint: packages ## format, Clippy, links and layers
	$(CARGO) fmt --all --check
	scripts/mutants --check
	$(CARGO) clippy --all-targets --features outside,criterion -- -D warnings
	@# --all-targets leaves out the targets with `test = false`, and overrides a pattern.
	$(CARGO) clippy --test '*' --features outside,criterion -- -D warnings
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --keep-going --no-deps --lib --features s3 --document-private-items
	$(TEST) --test tidy --test lessons
fix: packages ## applies what lint can fix
	$(CARGO) clippy --all-targets --features outside,criterion --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all
audit: ## licences and advisories of the dependencies
	@$(CARGO) deny --version >/dev/null 2>&1 || $(CARGO) install --locked cargo-deny
	$(CARGO) deny --workspace check licenses bans sources
	@if $(CARGO) deny fetch db; then $(CARGO) deny --workspace check advisories; \
	else echo "Skipped: the advisory database is unreachable."; fi

# The suites measure times, or fill all cores, so they never run at the same time.
.NOTPARALLEL:
test: packages etcd ## unit tests, the course, some seeds; SUITE=name ONLY=word
	$(call variant,suite,$(or $(SUITE),unit))

# Twice as many tests at a time as there are cores, because many of them wait for servers.
THREADS = --test-threads $$((2 * $$(getconf _NPROCESSORS_ONLN)))
TEST_IN_PROFILE = $(TEST) $(if $(RELEASE),--release)
BUILT = $(if $(BIN),true,$(AGAIN) build)
FUZZ_CASES ?= 1000000

# One test of the Go course needs several scheduler processes.
define suite.unit
@scripts/first-build "$(TARGET_DIR)" "10 to 30"
$(TEST) --no-fail-fast $(ONLY) -- $(THREADS) $(if $(ONLY),,--and --test acceptance failover_takes_at_most_two_leases)
endef
suite.acceptance = $(TEST) --no-fail-fast --test acceptance --test model --test scenarios $(ONLY) -- $(THREADS)
suite.targeted = EARLIER="$$(scripts/last-release --if-built)" $(TEST_IN_PROFILE) --test targeted $(ONLY) -- \
	--test-threads 2 --skip abuse:: --skip a_full_region \
	$(if $(filter 0,$(shell id -u)),,--skip disk:: && echo "Left out: the test of a full disk, which needs root.")
suite.upgrade = earlier=$$(scripts/last-release) && EARLIER="$$earlier" $(TEST_IN_PROFILE) --test targeted --test chaos -- \
	upgrade:: removal:: --nocapture --test-threads 1
define suite.browser
@scripts/system-packages chromium:chromium chromedriver:chromium-driver
$(TEST_IN_PROFILE) --features outside --test browser $(ONLY) -- --test-threads 1
endef
suite.s3 = $(TEST_IN_PROFILE) --features outside --test s3 $(ONLY)
define suite.matrix
@scripts/system-packages strace:strace ip:iproute2
EARLIER="$$(scripts/last-release --if-built)" $(TEST_IN_PROFILE) --test matrix -- --nocapture --test-threads 1
endef
define suite.long
$(TEST) --release --test long
for simulation in raft stores "stores --hard" "stores --real-scheduler" bank serializable etcd load; do \
	$(SIMULATE) $$simulation --seconds $(or $(SECONDS),60) || exit 1; done
endef
suite.docs = $(TEST) --test docs
suite.course = course/skeleton/check $(ONLY)
suite.model = SEEDS=$(or $(SEEDS),$(if $(SEED),1,100)) $(TEST) --release --test model new_seeds
suite.abuse = ABUSE=$(or $(SECONDS),10) $(TEST) --release --test targeted abuse:: -- --nocapture
suite.http = $(AGAIN) build S3=1 && scripts/check-http "$(TARGET_DIR)/schemathesis"
suite.clients = $(BUILT) && tests/clients/run $(ONLY)
define suite.current-etcd
scripts/current-etcd "$(abspath $(TARGET_DIR))/current/etcd"
ETCD="$(abspath $(TARGET_DIR))/current/etcd" $(TEST) --test acceptance --test served -- supervised:: failover:: forward::
endef
define suite.hosts
@tests/acceptance/guides/hosts/run
@$(AGAIN) package FORMAT=deb
@scripts/system-packages mmdebstrap:mmdebstrap
@tests/acceptance/guides/hosts/run "$$(ls -t $(PACKAGES)/tinykv_*.deb | head -n 1)" $(PACKAGES)/empty-machine.tar $(EARLIER_PACKAGE)
endef
define suite.containers
@$(AGAIN) package FORMAT=image
@tests/acceptance/guides/containers/run "$$(ls -t $(PACKAGES)/tinykv-*-image.tar.gz | head -n 1)" $(ONLY)
endef
# The test of snapshots writes files, and would need hours for this many cases.
suite.fuzz = FUZZ_CASES=$(FUZZ_CASES) PROPTEST_CASES=$(FUZZ_CASES) $(TEST) --release --lib --test served \
	$(addprefix -p ,tinykv tinykv-codec raft raftstore storage coprocessor server-common server scheduler) -- fuzzed_ --skip snapshot::
define suite.all
for suite in unit acceptance long docs course; do $(AGAIN) test SUITE=$$suite || exit 1; done
$(AGAIN) chaos RELEASE=1
for suite in upgrade targeted matrix model abuse browser s3 http clients current-etcd; do $(AGAIN) test SUITE=$$suite RELEASE=1 || exit 1; done
endef

chaos: packages ## random faults under load; SECONDS=300 SEED=n ONLY=Pause RELEASE=1
	@scripts/system-packages gdb:gdb strace:strace $(if $(filter 0,$(shell id -u)),nft:nftables)
	CHAOS_SECONDS=$(or $(SECONDS),300) $(TEST_IN_PROFILE) --test chaos -- --nocapture --test-threads 1 \
		$(if $(ONLY),--skip removal::)
	$(if $(ONLY),,SEEDS=$$((2 + $(or $(SECONDS),300) / 100)) $(TEST_IN_PROFILE) --test model revert_many_keys)
	@$(if $(ONLY),,$(AGAIN) test SUITE=matrix CELLS=$$((2 + $(or $(SECONDS),300) / 100)))
mutants: packages ## shows that the tests can fail; ONLY=word
	scripts/mutants $(ONLY)

SIMULATE = $(CARGO) run --release --bin simulate --
simulate: packages ## seeded histories; OF=bank SEED=n SECONDS=n SCENARIO=hard
	$(strip $(SIMULATE) $(or $(OF),stores) $(call option,seconds,SECONDS) $(call option,steps,STEPS) \
		$(call option,seed,SEED) $(call option,from,FROM) $(call option,count,COUNT) $(call option,lines,LINES) \
		$(if $(filter hard,$(SCENARIO)),--hard) $(if $(filter real,$(SCHEDULER)),--real-scheduler) $(if $(KEEP_GOING),--keep-going))

bench: packages etcd ## three stores beside etcd; SUITE=scenarios, micro or clients
	$(call variant,benchmark,$(or $(SUITE),cluster))
LOAD = bin/tinykv-bench --playground 3 --debian $(TARGET_DIR)/debian --seconds $(or $(SECONDS),10) \
	--rounds $(or $(ROUNDS),3) --note "commit $$(git rev-parse --short HEAD 2>/dev/null || echo unknown)"
# The scenarios start the servers that are beside them in bin/. BASELINE is the bin/ of another commit.
define scenarios
@scripts/system-packages pgbench:postgresql || true
$(call programs,$(PROGRAMS) tinykv-scenarios,$(RELEASED) -p scenarios,release)
bin/tinykv-scenarios $(1) --debian $(TARGET_DIR)/debian --seconds $(or $(SECONDS),10) --rounds $(or $(ROUNDS),3) \
	$(call option,baseline,BASELINE) $(OPTIONS)
endef
define benchmark.cluster
$(call scenarios,sharded scale-out slow-syncs)
$(LOAD) --batched --peer etcd,bare --workload put,get --clients 1,256 --json $(TARGET_DIR)/bench-raw.json --html $(TARGET_DIR)/bench-raw.html
$(LOAD) --peer etcd --workload scan --scan-rows 100 --clients 8
$(LOAD) --peer etcd --workload scan --scan-rows 1000 --clients 8
$(LOAD) --workload timestamps --clients 256
$(LOAD) --tls --batched --workload put,get --clients 256
$(LOAD) --batched --transactions --peer etcd --workload put --keys 2 --clients 32
$(LOAD) --batched --transactions --peer etcd --workload put,get,pairs,bank,ycsb-f --clients 256 --json $(TARGET_DIR)/bench-txn.json --html $(TARGET_DIR)/bench-txn.html
endef
# Each scenario starts clusters of its own. A quick look: SECONDS=2 ROUNDS=1 KILLS=2 OPTIONS="--watch 5 --rest 30".
benchmark.scenarios = $(call scenarios,$(or $(ONLY),all) --kills $(or $(KILLS),10))
benchmark.clients = $(BUILT) && PATH="$(abspath $(TARGET_DIR))/debian/usr/bin:$$PATH" tests/benches/clients/run $(or $(SECONDS),10) $(or $(ROUNDS),3)
benchmark.micro = $(CARGO) bench --features criterion --bench micro -- $(if $(QUICK),--quick) $(ONLY)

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

help:
	@awk -F ':.*## ' '/^## / { print substr($$0, 4) } /^[a-z%]+:.*## / { printf "  %-11s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)
	@echo "The suites of test: $(call variants,suite)" | fmt -w 80
