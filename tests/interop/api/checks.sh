# shellcheck shell=bash
# Tests the OpenAPI document with a validator, a generated client that does the tutorial, and schemathesis.
# `cargo xtask test api` starts it in a network namespace, with BINARY and the number of random requests per
# operation. `SEED` varies them.
set -euo pipefail
: "${work:?}"
quorate=$1 examples=$2 here=$(realpath "$(dirname "$0")")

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
PYTHONPATH=$work:$PYTHONPATH python3 "$here/tutorial.py" a b

# The node under test is a mirror, takes part in rollouts and has a backup schedule, so that those routes do their work.
# It runs no applications, because random definitions are random commands.
"$quorate" --data c rollout keys new >/dev/null 2>&1
cat >rollout.toml <<END
network = "test"
follow = ["$("$quorate" --data c rollout keys show)"]
quorum = 1
artifact.source = "release"
action.run = ["true"]
END
mkdir backups
printf 'mirror = true\nmirror_quota = "100MB"\nrollout = "%s"\nbackup = "%s"\n' "$work/rollout.toml" "$work/backups" >c/quorate.toml
start c 4473
"$quorate" --data c cluster init >/dev/null
put() { curl -fsS -H @c/http.headers -o /dev/null -X PUT -d "$2" "http://127.0.0.1:4483/v1/$1"; }
put stores/main/keys/known 1
put registry/keys/known 1
put apps/known '{"run": ["true"]}'
put services/known/instances/one '{"port": 80, "ttl": "1h"}'

cp "$here/schemathesis.toml" .
# A parameter that may be any string has almost no invalid values, which the health check would report.
fuzz() {
    SCHEMATHESIS_HOOKS=$here/hooks.py schemathesis run openapi.json --url http://127.0.0.1:4483 --seed "${SEED:-1}" \
        --header "$(head -n 1 c/http.headers)" \
        --max-examples "$examples" --phases examples,coverage,fuzzing --checks all \
        --generation-database none --no-shrink --request-timeout 30 --suppress-health-check filter_too_much "$@"
}
# Streams never end, and the last two wait for a candidate or a mirror.
waits='watch.*|followAppLogs|followAccessLog|followDeploy|listen|waitForLeader|useMirror'
# These end the cluster or the node's membership, so they come last.
last='recoverCluster|dissolveCluster|leave'
# No random code signs in.
fuzz --exclude-operation-id-regex "^($waits|$last|consoleSignIn)\$"
fuzz --include-operation-id-regex "^($last)\$"
