#!/usr/bin/env bash
# Tests the listener for etcd clients, and a registry in etcd, against real etcd and real clients, on loopback.
#
#     tests/interop/etcd/run.sh BINARY            the API, etcdctl, an import, a registry in etcd, and 3,000 random operations
#     tests/interop/etcd/run.sh BINARY all        also Kubernetes, Patroni, Traefik, client libraries, 100,000 operations,
#                                         and the tests of locks and applications on etcd
#     tests/interop/etcd/run.sh BINARY TEST...    these tests, such as test_kubernetes
#
# Patroni's test needs PostgreSQL's server programs.
set -euo pipefail
QUORATE=$(realpath "$1")
shift
cd "$(dirname "$0")"
PATH=$(./install.sh ${1:+all})
case ${1:-} in
'') set -- test_api test_etcdctl test_import test_differential test_backend.Backend ;;
all) export OPERATIONS=100000 && set -- discover ;;
esac
QUORATE=$QUORATE PYTHONDONTWRITEBYTECODE=1 exec python3 -m unittest -v "$@"
