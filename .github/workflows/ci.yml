name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-latest
    # Debian 12, whose etcd and chromium the tests use. One test mounts a small file system to fill it.
    container:
      image: rust:1.100-bookworm
      options: --init --privileged --shm-size 2g
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cargo/registry
            ~/.cache/tinykv
          key: ci-${{ hashFiles('Cargo.lock', 'scripts/c++', 'scripts/last-release') }}
      - uses: actions/setup-go@v5
        with:
          go-version-file: tests/clients/etcd-layer/go.mod
      - uses: actions/setup-python@v5
        with:
          python-version: "3.15"
      - uses: mamba-org/setup-micromamba@v2
      - run: |
          git config --global --add safe.directory '*'
          rustup component add clippy rustfmt
          # .ci/run clears the environment, so rustup looks for its toolchains in the home directory.
          ln -s "$RUSTUP_HOME" "$HOME/.rustup"
      - run: make packages && scripts/last-release
      - run: .ci/run

  # What a student and a new user run first.
  laptops:
    strategy:
      fail-fast: false
      matrix:
        system: [macos-latest, ubuntu-24.04-arm]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: rustup default 1.100
      - uses: Swatinem/rust-cache@v2
      - run: make progress JSON=1 SEEDS=1 | tee /dev/stderr | grep '"next":.null'
      - run: make project2b SEEDS=1
      - run: cargo test -p tinykv-client
      - run: printf 'put apple red\nkill 1\nget apple\n' | make playground | grep 'value *red'
