# Real threads and disks need RocksDB.
REAL ?= 0
CLUSTER_OPTIONS := --config=.cargo/optimised.toml
export REAL CLUSTER_OPTIONS

BINARIES := tinykv-server tinyscheduler-server tinykv-ctl tinykv-playground

.PHONY: playground
playground:
	@scripts/system-packages
	$(CARGO) build $(CLUSTER_OPTIONS) -p tinykv
	@mkdir -p bin && cp -f $(BINARIES:%="$(TARGET_DIR)/debug/%") bin/
	@bin/tinykv-playground $(OPTIONS)
