#!/usr/bin/env bash
# Tests the OpenAPI document with outside tools, installed into `target/api`: a validator, a generated client that does
# the tutorial, and schemathesis.
#
#     tests/api/run.sh [BINARY [EXAMPLES]]      the number of random requests per operation
#
# Random requests contain addresses, so the nodes run in a network namespace that has only loopback.
set -euo pipefail
cd "$(dirname "$0")/../.."
tools=$PWD/target/api

if [ -z "${work:-}" ]; then
    [ $# -gt 0 ] || cargo build --quiet -p quorate
    [ -x "$tools/bin/schemathesis" ] || {
        python3 -m venv "$tools"
        "$tools/bin/pip" install --quiet --disable-pip-version-check \
            schemathesis==4.32.5 openapi-python-client==0.29.1 openapi-spec-validator==0.9.0
    }
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    work=$work unshare --map-root-user --net --pid --fork --kill-child --mount-proc \
        tests/api/run.sh "$(realpath "${1:-target/debug/quorate}")" "${2:-10}"
    exit
fi

quorate=$1 here=$PWD/tests/api
PATH=$tools/bin:$PATH
ip link set lo up
cd "$work"
# start NAME PORT
start() {
    "$quorate" --data "$1" up --listen "127.0.0.1:$2" --http "127.0.0.1:$(($2 + 10))" >"$1.log" 2>&1 &
    curl -fsS --retry 60 --retry-delay 1 --retry-all-errors -o /dev/null "http://127.0.0.1:$(($2 + 10))/readyz" 2>/dev/null
}
start a 4471
start b 4472
curl -fsS -o openapi.json http://127.0.0.1:4481/v1/openapi.json

openapi-spec-validator openapi.json
echo 'post_hooks: []' >generator.yml
openapi-python-client generate --path openapi.json --config generator.yml --meta none --output-path generated >generator.log 2>&1
# The generator only warns about a schema that it cannot use.
if grep -A3 'Unable to process' generator.log; then exit 1; fi
PYTHONPATH=$work python3 "$here/tutorial.py" http://127.0.0.1:4481 http://127.0.0.1:4482

start c 4473
"$quorate" --data c cluster init >/dev/null
# Left out: streams, requests that wait for another party, and those that would end the cluster under test.
waits='watch.*|follow.*|listen|waitForLeader|campaign.*|sync|join|useMirror|witnessZone|dissolveCluster|recoverCluster'
printf '[parameters]\nstore = "main"\n' >schemathesis.toml
schemathesis run openapi.json --url http://127.0.0.1:4483 --seed 1 --max-examples "$2" --phases examples,fuzzing \
    --generation-database none --no-shrink --request-timeout 30 --exclude-operation-id-regex "^($waits)\$" \
    --checks not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance,negative_data_rejection
