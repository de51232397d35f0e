#!/usr/bin/env bash
# Tests `quorate mount` with real nodes on loopback and real tools. It needs /dev/fuse, and root or fusermount3.
#
#     tests/e2e/mount/run.sh [BINARY [TEST...]]
#
# Without BINARY, a debug build with the feature `mount` is used.
set -euo pipefail
cd "$(dirname "$0")/../../.."
for tool in rsync vi; do
    command -v $tool >/dev/null || { echo "$tool is missing: apt-get install rsync vim-tiny" >&2; exit 1; }
done
if [ $# = 0 ]; then
    cargo build --features quorate/mount
    cargo test -p quorate-mount
    set -- target/debug/quorate
fi
QUORATE=$(realpath "$1") PYTHONDONTWRITEBYTECODE=1 exec python3 tests/e2e/mount/test_mount.py "${@:2}"
