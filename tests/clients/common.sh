# Shared helpers of the scripts in this directory. README.md describes the variables.
# shellcheck shell=bash
set -euo pipefail

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
BIN=$(realpath "${BIN:-$ROOT/bin}")
export BIN CACHE=${CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/tinykv/clients} QUICK=${QUICK:-}
mkdir -p "$CACHE"

# need PROGRAM TOOLCHAIN
need() {
    command -v "$1" >/dev/null && return
    echo "\`$1\` is not on the PATH. Install $2, or choose other parts with ONLY." >&2
    exit 1
}

# Prints the directory into which Cargo has unpacked the crate tikv-client, with its tests and its .proto files.
crate_directory() {
    need cargo Rust
    cargo metadata --quiet --locked --format-version 1 --filter-platform host-tuple \
        --manifest-path "$ROOT/tests/clients/tikv/faults/rust/Cargo.toml" | grep -o '[^"]*/tikv-client-[0-9.]*/Cargo.toml' | sed 's,/Cargo.toml$,,'
}

# install_python_packages REQUIREMENTS: installs them into the virtual environment $CACHE/python.
install_python_packages() {
    need "${PYTHON:-python3}" "Python 3.11 with venv"
    [ -x "$CACHE/python/bin/pip" ] || "${PYTHON:-python3}" -m venv "$CACHE/python"
    "$CACHE/python/bin/pip" install --quiet --disable-pip-version-check --requirement "$1"
}
