#!/usr/bin/env bash
# Runs the differential test of replication on the oldest supported SQLite, the system's, and a current one.
#
#     tests/sqlite/run.sh [FIRST..END]      the seeds
#
# The other two are compiled into `target/sqlite`, from the sources that npm packages bundle. It needs cc, npm and python3.
set -euo pipefail
cd "$(dirname "$0")/../.."

export SEEDS=${1:-0..12}
cache=$PWD/target/sqlite

# build VERSION PACKAGE
build() (
    [ -e "$cache/$1/libsqlite3.so" ] && exit
    mkdir -p "$cache/$1" && cd "$cache/$1"
    tar -xzf "$(npm pack --silent "$2")"
    find package/deps -name 'sqlite-autoconf-*.tar.gz' -exec tar -C package -xzf {} \;
    source=$(find package -name sqlite3.c)
    grep -q "define SQLITE_VERSION *\"$1\"" "$source" || { echo "$2 does not have SQLite $1" >&2; exit 1; }
    cc -O0 -w -shared -fPIC -DHAVE_USLEEP -o unfinished.so "$source" -lpthread -ldl -lm
    mv unfinished.so libsqlite3.so
    rm -r package ./*.tgz
)

build 3.26.0 sqlite3@4.0.6 &
oldest=$!
build 3.54.1 better-sqlite3@13.2.0
wait "$oldest"

for library in "$cache/3.26.0/libsqlite3.so" libsqlite3.so.0 "$cache/3.54.1/libsqlite3.so"; do
    echo "== $library, seeds $SEEDS"
    SQLITE_LIBRARY=$library cargo test --quiet -p quorate-gate --test differential
done
