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

# install_python_packages VERSION REQUIREMENTS: installs them into a virtual environment of that version of Python,
# and sets PYTHON to its interpreter.
install_python_packages() {
    need "python$1" "Python $1 with venv"
    local environment=$CACHE/python$1
    [ -x "$environment/bin/pip" ] || "python$1" -m venv "$environment"
    "$environment/bin/pip" install --quiet --disable-pip-version-check --requirement "$2"
    export PYTHON=$environment/bin/python
}

# The last release of TiKV's Python client has a build only for Python 3.11.
install_python_client() {
    install_python_packages 3.11 "$ROOT/tests/clients/tikv/protocol/requirements.txt"
}
