#!/usr/bin/env bash
# Tests what runtime-tokio/packaging/make.py builds, with the real tools. Needs root on Debian, and micromamba. It
# installs the tools, but Quorate only in temporary namespaces. See "How this is tested" in docs/guides/install.md.
#
#   tests/e2e/packaging/run.sh [--previous OLD] BINARY [CHECK...]
#
# Upgrades start from the binary OLD, by default BINARY with a lower version number. All checks run by default:
#
#   lint       the workflow, the shell scripts and the Ansible role
#   release    checksums, reproducibility, the install script and the Homebrew formula
#   apt, rpm   installation, upgrade and removal under systemd
#   ansible    setup and rolling upgrades of three hosts
#   helm       the chart on a kube-apiserver, and its pods as containers
#   compose    the image and the Compose file
set -euo pipefail
# shellcheck source=tests/e2e/packaging/tools.sh
. "$(dirname "$0")/tools.sh"

previous=
if [ "${1:-}" = --previous ]; then
    previous=$(realpath -e "${2:?needs a binary}")
    shift 2
fi
[ -f "${1:-}" ] || fail "usage: $0 [--previous OLD] BINARY [CHECK...]"
binary=$(realpath "$1")
shift
[ $# -gt 0 ] || set -- lint release apt rpm ansible helm compose
for check; do
    [ -f "$here/checks/$check.sh" ] || fail "there is no check \`$check\`"
done

debian aardvark-dns apt-utils buildah ca-certificates createrepo-c crun curl dbus dnf gnupg gpgv iproute2 iptables jq \
    netavark podman python3-apt rpm ruby shellcheck systemd
tools=$root/target/packaging
[ -x "$tools/conda/bin/helm" ] || micromamba create --quiet --yes -p "$tools/conda" --override-channels -c conda-forge \
    actionlint docker-compose etcd kubernetes-client kubernetes-helm kubernetes-server
[ -x "$tools/python/bin/ansible-lint" ] || {
    python3 -m venv "$tools/python"
    "$tools/python/bin/pip" install --quiet --disable-pip-version-check ansible-core ansible-lint
}
PATH=$PATH:$tools/python/bin:$tools/conda/bin

# Each check has its own processes, mounts and network, and is given a cgroup that it cannot outlive.
scratch=$(mktemp -d)
groups=$(findmnt --noheadings --first-only --types cgroup2 --output TARGET)/quorate-packaging-$$
trap 'rm -rf "$scratch"; find "$groups" -depth -type d -delete' EXIT
mkdir "$groups"
cp "$binary" "$scratch/quorate"
strip "$scratch/quorate"
for check; do
    echo "== $check"
    mkdir "$scratch/$check" "$groups/$check"
    binary=$scratch/quorate previous=$previous work=$scratch/$check groups=$groups/$check \
        unshare --mount --net --pid --fork --kill-child --mount-proc bash "$here/checks/$check.sh" ||
        fail "$check failed"
    rm -rf "${scratch:?}/$check"
done
echo "packaging: $# passed, 0 failed"
