# docs/course/README.md explains these commands.

.DEFAULT_GOAL := progress
CARGO ?= cargo
export CARGO

TARGET_DIR := $(or $(CARGO_TARGET_DIR),target)
SKELETON := "$(TARGET_DIR)/debug/skeleton"

.PHONY: progress hint skeleton
hint: skeleton
	@$(SKELETON) hint "$(FOR)"
progress: skeleton
	@$(SKELETON) progress
project%: skeleton
	@$(SKELETON) project $*
skeleton:
	@scripts/system-packages --without-rocksdb >&2
	@$(CARGO) build -p skeleton $$([ ! -e $(SKELETON) ] || echo --quiet)
