#!/bin/sh
# Builds the simulated operator and runs it with the given arguments: see docs/operator.md.
# Without arguments it runs the saved failures, the planted bugs and a sample of seeds.
set -eu
cd "$(dirname "$0")"
cargo build --locked
operator=${CARGO_TARGET_DIR:-../../target/madsim}/debug/quorate-operator
[ $# = 0 ] || exec "$operator" "$@"
"$operator" regressions regressions
while read -r bug seed; do
    if "$operator" --bug "$bug" replay "$seed" >/dev/null; then
        echo "seed $seed no longer finds $bug: search with \`run.sh --bug $bug run\`, and update planted.txt" >&2
        exit 1
    fi
    echo "$bug: found"
done <planted.txt
"$operator" run --seeds 40
