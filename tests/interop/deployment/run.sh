#!/usr/bin/env bash
# Tests a node with operators' tools. Prometheus scrapes it and raises the documented alerts, and a browser resolves a
# conflict on its page and watches a failover (screenshots are saved in `target/operators`). A thousand watchers then
# resume through a proxy.
# Finally the package is installed, upgraded and purged under systemd, and applications run as units and containers.
set -euo pipefail
cd "$(dirname "$0")/../../.."

lacks() { for tool in "$@"; do command -v "$tool" >/dev/null || return 0; done; return 1; }
tests/interop/deployment/install.sh
if lacks prometheus chromium; then
    echo "NOT RUN: prometheus and chromium are missing, and cannot be installed here (Debian has both)"
    exit 0
fi
cargo build --quiet -p quorate
target=${CARGO_TARGET_DIR:-target}
python3 tests/interop/deployment/check.py "$target"
python3 tests/interop/deployment/alerts.py "$target/debug/quorate"
python3 tests/interop/deployment/failover.py "$target"
if lacks nginx; then
    echo "NOT RUN: watchers behind a proxy, which need nginx"
else
    ulimit -n "$(ulimit -Hn)"
    QUORATE_READERS=1000 cargo test --quiet -p quorate --test processes -- --ignored events::
fi
mounts='mount -t tmpfs none /mnt && mkdir /mnt/upper /mnt/work /mnt/root /mnt/groups && mount -t cgroup2 none /mnt/groups &&
    mount -t overlay overlay -o lowerdir=/,upperdir=/mnt/upper,workdir=/mnt/work /mnt/root'
if [ -x /lib/systemd/systemd ] && unshare --mount --pid --fork --net --cgroup sh -c "$mounts" 2>/dev/null; then
    python3 tests/interop/deployment/installed.py "$target/debug/quorate"
    python3 tests/interop/deployment/backends.py "$target/debug/quorate"
else
    echo "NOT RUN: the package, units and containers under systemd, which needs root, namespaces and Debian"
fi
