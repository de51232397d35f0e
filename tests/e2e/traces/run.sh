#!/usr/bin/env bash
# Tests traces with real nodes on loopback and a receiver built on the official OTLP definitions, which are installed
# into `target`.
#
#     tests/e2e/traces/run.sh [BINARY [EARLIER_BINARY...]]
#
# Without BINARY, a debug build is used. Each EARLIER_BINARY is tested in one cluster with tracing nodes.
set -euo pipefail
root=$(realpath "$(dirname "$0")/../../..")
tools=$root/target/traces
[ $# -gt 0 ] || { (cd "$root" && cargo build --quiet -p quorate); set -- "$root/target/debug/quorate"; }
[ -e "$tools/installed" ] || {
    python3 -m venv "$tools"
    "$tools/bin/pip" install --quiet --disable-pip-version-check opentelemetry-proto==1.46.2
    touch "$tools/installed"
}
PYTHONDONTWRITEBYTECODE=1 exec "$tools/bin/python" "$root/tests/e2e/traces/trace_checks.py" "$@"
