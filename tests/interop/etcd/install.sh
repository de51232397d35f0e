#!/usr/bin/env bash
# Installs the programs that the tests need into `target/etcd`, and prints the PATH that finds them.
#
#     tests/interop/etcd/install.sh [all]
#
# Without `all` that is only etcd 3.5 and etcdctl, from Debian 13. With it, also kube-apiserver, kubectl, Traefik and protoc
# from conda-forge, Patroni and a Python client from PyPI, and a Node client from npm. PostgreSQL comes from
# conda-forge unless Debian's server package is installed.
set -euo pipefail
cd "$(dirname "$0")/../../.."
out=$(realpath -m "${CARGO_TARGET_DIR:-target}/etcd")
mkdir -p "$out"
cd "$out"
postgres=$(printf '%s\n' /usr/lib/postgresql/*/bin/postgres | sort -V | tail -n 1)
[ -x "$postgres" ] || postgres=$out/postgres/bin/postgres
{
    if [ ! -x server/usr/bin/etcd ] && ! etcd --version 2>/dev/null | grep -q ' 3\.5\.'; then
        mkdir -p apt/lists/partial apt/cache/archives/partial
        echo 'deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian trixie main' >apt/sources.list
        private=(-qq -o "Dir::Etc::sourcelist=$out/apt/sources.list" -o Dir::Etc::sourceparts=-
            -o "Dir::State::lists=$out/apt/lists" -o "Dir::Cache=$out/apt/cache")
        apt-get "${private[@]}" update
        apt-get "${private[@]}" download etcd-server etcd-client
        for package in etcd-*.deb; do dpkg-deb -x "$package" server; done
    fi
    if [ "${1:-}" = all ]; then
        [ -d conda ] || micromamba create --yes --quiet --prefix "$out/conda" --channel conda-forge \
            kubernetes-server=1.34.3 kubernetes-client=1.34.3 traefik=3.7.1
        [ -d protobuf ] || micromamba create --yes --quiet --prefix "$out/protobuf" --channel conda-forge libprotobuf
        [ -x "$postgres" ] || micromamba create --yes --quiet --prefix "$out/postgres" --channel conda-forge postgresql=17
        [ -x venv/bin/patroni ] || {
            # Prefer the system's Python: Patroni may run as `nobody`, who cannot read one in a home directory.
            PATH=/usr/bin:$PATH python3 -m venv venv
            # The etcd3 package does not work with later versions of protobuf or tenacity.
            venv/bin/pip install --quiet 'patroni[etcd3]==4.1.5' psycopg2-binary etcd3==0.12.0 'protobuf<3.21' 'tenacity<7'
        }
        [ -d node/node_modules/etcd3 ] || npm install --silent --prefix node etcd3@1.1.2
    fi
} >&2
echo "$out/venv/bin:$out/server/usr/bin:$out/conda/bin:$PATH:${postgres%/*}"
