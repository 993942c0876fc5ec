# docs/course/README.md explains these commands.

.DEFAULT_GOAL := progress
CARGO ?= cargo
# Real threads and disks need RocksDB.
REAL ?= 0
CLUSTER_OPTIONS := --config=.cargo/optimised.toml
export CARGO REAL CLUSTER_OPTIONS

TARGET_DIR := $(or $(CARGO_TARGET_DIR),target)

.PHONY: progress playground
progress:
	@scripts/progress
project%:
	@scripts/lesson $*
playground:
	@scripts/system-packages
	@scripts/first-build "$(TARGET_DIR)" "5 to 10"
	$(CARGO) build $(CLUSTER_OPTIONS) -p tinykv
	@$(TARGET_DIR)/debug/tinykv-playground $(OPTIONS)
