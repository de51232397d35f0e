#!/bin/sh
# Builds the simulated operator and runs it with the given arguments: see docs/operator.md.
# Without arguments it runs the saved failures, the planted bugs and a sample of seeds.
set -eu
cd "$(dirname "$0")"
cargo build --locked
operator=${CARGO_TARGET_DIR:-../../target/madsim}/debug/quorate-operator
[ $# = 0 ] || exec "$operator" "$@"
"$operator" regressions regressions
"$operator" regressions planted
for plan in planted/*.json; do
    bug=$(basename "$plan" .json)
    status=0
    "$operator" --bug "$bug" replay "$plan" >/dev/null || status=$?
    if [ "$status" != 1 ]; then
        echo "$plan no longer finds its bug: search with \`run.sh --bug $bug run\`, and shrink the seed to that file" >&2
        exit 1
    fi
    echo "$bug: found"
done
"$operator" run --seeds 15
