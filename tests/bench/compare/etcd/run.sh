#!/usr/bin/env bash
# Compares three local Quorate nodes with three etcd nodes: durable writes per second, latency, and the outage after
# the leader is killed. Takes three minutes.
set -euo pipefail
cd "$(dirname "$0")"

command -v etcd >/dev/null || {
    echo "skipped: etcd is not on the path; Debian has it in the package etcd-server" >&2
    exit 0
}
cargo build --quiet --release --manifest-path ../../../../Cargo.toml -p quorate
target=${CARGO_TARGET_DIR:-../../../../target}
QUORATE=$(realpath "$target/release/quorate") cargo run --quiet --release -- "$@"
