name: All tests

on:
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test-all:
    runs-on: ubuntu-latest
    # As in ci.yml.
    container:
      image: rust:1.100-bookworm
      options: --init --privileged --shm-size 2g
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version-file: tests/clients/tikv/go/go.mod
      - uses: actions/setup-python@v5
        with:
          python-version: "3.15"
      - uses: actions/setup-java@v4
        with:
          distribution: temurin
          java-version: 25
      - uses: stCarolas/setup-maven@v5
        with:
          maven-version: 3.10.3
      - uses: mamba-org/setup-micromamba@v2
      # Debian's Python 3.11 is for TiKV's Python client.
      - run: |
          git config --global --add safe.directory '*'
          rustup component add clippy rustfmt
          apt-get update && apt-get install --yes python3-venv
      - uses: Swatinem/rust-cache@v2
        with:
          cache-directories: ~/.cache/tinykv
      - run: make test SUITE=all
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: chaos
          path: target/tmp/chaos-*
          if-no-files-found: ignore
