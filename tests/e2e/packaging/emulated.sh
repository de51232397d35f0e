#!/usr/bin/env bash
# Runs the smoke test of runtime-tokio/cli/tests/smoke.rs on a binary under qemu-user. Needs root and Linux 6.7.
#
#   tests/e2e/packaging/emulated.sh BINARY    for arm64 or x86-64
set -euo pipefail
# shellcheck source=tests/e2e/packaging/tools.sh
. "$(dirname "$0")/tools.sh"

[ -f "${1:-}" ] || fail "usage: $0 BINARY"
binary=$(realpath "$1")
if [ $$ != 1 ]; then
    debian iproute2 procps qemu-user
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    work=$work unshare --map-root-user --mount --net --pid --fork --kill-child --mount-proc "$0" "$binary"
    exit
fi

case $(od -An -j18 -N1 -tx1 "$binary") in
' b7') machine=aarch64 ;;
' 3e') machine=x86_64 ;;
*) fail "$binary is not an executable for arm64 or x86-64" ;;
esac
# The binary starts copies of itself, so the kernel must know the emulator. The rule belongs to this user namespace, and
# matches only this binary's ELF header.
mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
header=$(od -An -N48 -w48 -v -tx1 "$binary")
echo ":quorate:M::${header// /\\x}::$(command -v qemu-$machine):P" >/proc/sys/fs/binfmt_misc/register
# Where a cross compiler keeps the libraries of a dynamically linked binary.
export QEMU_LD_PREFIX=/usr/$machine-linux-gnu QUORATE_DEV_DIR=$work/dev
ip link set lo up
dev() { "$binary" dev "$@"; }

step "a cluster forms under qemu-$machine, and serves a store, the registry and a lock"
"$binary" dev >"$work/log" 2>&1 &
trap '[ $? = 0 ] || tail "$work/log" "$work"/dev/*.log >&2' EXIT
eventually dev n1 put colour green
same "qemu-$machine" basename "$(readlink /proc/$!/exe)"
eventually same green dev n3 get colour
eventually dev n2 reg put mode fast
eventually same locked dev n3 lock job -- echo locked

step "an application fails over"
cat >"$work/app.toml" <<END
name = 'app'
run = ['sh', '-c', 'basename \$QUORATE_DATA >$work/new && mv $work/new $work/where && exec sleep 3600']
END
eventually dev n1 app apply "$work/app.toml"
eventually test -s "$work/where"
first=$(<"$work/where")
quietly dev kill "$first"
eventually grep -vx "$first" "$work/where"
eventually dev heal

step "a partitioned node refuses the registry, accepts store writes, and catches up"
quietly dev partition n3
eventually dev n1 reg put mode safe
status=0
dev n3 reg get mode --timeout 1s >/dev/null 2>&1 || status=$?
[ $status = 5 ] || fail "a read without a quorum exited with $status"
eventually dev n3 put colour blue
eventually dev heal
eventually same safe dev n3 reg get mode
eventually same blue dev n1 get colour
echo "emulated: 1 passed, 0 failed"
