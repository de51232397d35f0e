#!/bin/sh
# Rollouts over Nostr relays that others wrote, started by the tests themselves, and over the command line's own node.
cd "$(dirname "$0")/../../.." || exit
cargo build --quiet -p quorate || exit
export QUORATE="${CARGO_TARGET_DIR:-$(pwd)/target}/debug/quorate"
exec cargo test -p quorate-relays "$@"
