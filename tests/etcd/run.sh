#!/usr/bin/env bash
# Tests the listener for etcd clients against real etcd and real clients, on loopback.
#
#     tests/etcd/run.sh BINARY            the API, etcdctl, an import, and 3,000 random operations beside etcd
#     tests/etcd/run.sh BINARY all        also Kubernetes, Patroni, Traefik, client libraries, and 100,000 operations
#     tests/etcd/run.sh BINARY TEST...    these tests, such as test_kubernetes
#
# Patroni's test needs PostgreSQL's server programs.
set -euo pipefail
QUORATE=$(realpath "$1")
shift
cd "$(dirname "$0")"
PATH=$(./install.sh ${1:+all})
case ${1:-} in
'') set -- test_api test_etcdctl test_import test_differential ;;
all) export OPERATIONS=100000 && set -- discover ;;
esac
QUORATE=$QUORATE PYTHONDONTWRITEBYTECODE=1 exec python3 -m unittest -v "$@"
