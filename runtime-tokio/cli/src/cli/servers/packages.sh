# Installs what is named among the arguments from the distribution: e2fsprogs, engine, compose.
set -e
exec >&2
export DEBIAN_FRONTEND=noninteractive
if command -v apt-get >/dev/null; then
    apt-get update -q
    # Some releases have Compose 1 under the last name.
    is_usable() { apt-cache policy "$1" | grep -Eq 'Candidate: ([0-9]+:)?([2-9]|[1-9][0-9])\.'; }
    add() { apt-get install -q -y "$@"; }
    engine=docker.io
else
    is_usable() { dnf -q list "$1" >/dev/null 2>&1; }
    add() { dnf install -y "$@"; }
    engine=podman
fi
for what; do
    case $what in
    e2fsprogs) add e2fsprogs ;;
    engine) add "$engine" ;;
    compose)
        for name in docker-compose-plugin docker-compose-v2 docker-compose; do
            if is_usable "$name"; then add "$name" && break; fi
        done
        ;;
    esac
done
