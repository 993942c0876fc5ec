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
      image: rust:1.95-bookworm
      options: --init --privileged --shm-size 2g
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: |
          git config --global --add safe.directory '*'
          rustup component add clippy rustfmt
          # .ci/run clears the environment, so rustup looks for its toolchains in the home directory.
          ln -s "$RUSTUP_HOME" "$HOME/.rustup"
      - run: .ci/run
