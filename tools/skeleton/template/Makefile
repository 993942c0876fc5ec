# docs/course/README.md explains these commands.

.DEFAULT_GOAL := progress
CARGO ?= cargo
# Real threads and disks need RocksDB.
REAL ?= 0
CLUSTER_OPTIONS := --config=.cargo/optimised.toml
export CARGO REAL CLUSTER_OPTIONS

BINARIES := tinykv-server tinyscheduler-server tinykv-ctl tinykv-playground
TARGET_DIR := $(or $(CARGO_TARGET_DIR),target)
SKELETON := "$(TARGET_DIR)/debug/skeleton"

.PHONY: progress hint playground skeleton
hint: skeleton
	@$(SKELETON) hint "$(FOR)"
progress: skeleton
	@$(SKELETON) progress
project%: skeleton
	@$(SKELETON) project $*
skeleton:
	@scripts/system-packages --without-rocksdb >&2
	@$(CARGO) build -p skeleton $$([ ! -e $(SKELETON) ] || echo --quiet)
playground:
	@scripts/system-packages
	$(CARGO) build $(CLUSTER_OPTIONS) -p tinykv
	@mkdir -p bin && cp -f $(BINARIES:%="$(TARGET_DIR)/debug/%") bin/
	@bin/tinykv-playground $(OPTIONS)
