#!/usr/bin/env bash
# What a node does with a unit of systemd and with a container. Runs in a system of its own, started by `backends.py`.
set -euo pipefail
export QUORATE_DATA=/var/lib/node QUORATE_HTTP=off DOCKER_HOST=unix:///run/engine.sock LC_ALL=C.UTF-8 HOME=/root
export PATH=/test:$PATH

step() { printf '%s\n' "- $*"; }
fail() { printf 'FAILED: %s\n' "$*"; quorate app status || true; journalctl --no-pager --lines=60 || true; exit 1; }
# Waits until a command succeeds.
until_() {
    local what=$1 turns=0
    shift
    until "$@" >/dev/null 2>&1; do
        turns=$((turns + 1))
        [ "$turns" -lt 600 ] || fail "$what"
        sleep 0.05
    done
}
# Matches the output of `app status`, ignoring its exit code, which is 1 for a failed application.
says() { [[ $(quorate app status shop) == *"$1"* ]]; }
is_ready() { says "1 of 1" && quorate app status shop; }
has_said() { quorate app logs shop | grep --quiet -- "$1"; }
run_node() {
    systemctl reset-failed node 2>/dev/null || true
    systemd-run --quiet --unit=node --setenv=QUORATE_DATA --setenv=QUORATE_HTTP --setenv=DOCKER_HOST \
        /test/quorate up --apps --listen 127.0.0.1:4470
}
node() {
    # After a kill, systemd may not have noticed the exit yet.
    until_ "the node can be started" run_node
    until_ "the node starts" quorate cluster status
}
# Runs the kill command `$1`, and prints how long the check `$2...` keeps succeeding.
gone_after() {
    local begun
    begun=$(date +%s%N)
    eval "$1"
    shift
    while "$@" >/dev/null 2>&1; do sleep 0.01; done
    printf '  gone after %s ms\n' $((($(date +%s%N) - begun) / 1000000))
    [ $((($(date +%s%N) - begun) / 1000000)) -lt 5000 ] || fail "it has outlived the lease"
}

mkdir -p /srv
cat >/etc/systemd/system/shop.service <<'UNIT'
[Service]
ExecStart=/bin/sh -c 'echo "hello $COLOUR, token $QUORATE_TOKEN"; exec sleep 1000'
Restart=always
[Install]
WantedBy=multi-user.target
UNIT
cat >/srv/shop.toml <<'FILE'
name = "shop"
unit = "shop.service"
env = { COLOUR = "sea \"green\" $1" }
FILE
systemctl daemon-reload
node
quorate cluster init >/dev/null

step "a unit that starts by itself is refused"
systemctl enable --quiet shop
quorate app apply /srv/shop.toml >/dev/null
until_ "it is refused" says "systemctl disable shop.service"

step "a unit runs, with its variables, and its output is logged"
systemctl disable --quiet shop
quorate app restart shop >/dev/null
until_ "the unit is ready" is_ready
systemctl is-active --quiet shop || fail "it is not active"
until_ "its output is there" has_said 'hello sea "green" $1, token [0-9]'

step "it ends though its node hangs"
process=$(systemctl show --property MainPID --value node)
gone_after "kill -STOP $process" systemctl is-active --quiet shop
kill -CONT "$process"
until_ "it is ready again" is_ready

step "it ends though all that is called quorate is killed"
gone_after "pkill -KILL quorate" systemctl is-active --quiet shop
node
until_ "it is ready again" is_ready
quorate app stop shop >/dev/null
until_ "it is stopped" says stopped
! systemctl is-active --quiet shop || fail "it is active"

step "a unit gets its user and stop signal, and a missing user is reported"
cat >/etc/systemd/system/worker.service <<'UNIT'
[Service]
ExecStart=/bin/sh -c 'trap "echo interrupted; exit" INT; echo "runs as $USER"; while :; do sleep 0.1; done'
UNIT
systemctl daemon-reload
apply_worker() {
    printf 'name = "shop"\nunit = "worker.service"\nstop_signal = "SIGINT"\n%s\n' "$1" | quorate app apply - >/dev/null
}
apply_worker 'user = "no-such-user"'
quorate app start shop >/dev/null
until_ "it is refused" says "useradd --system no-such-user"
apply_worker 'user = "nobody"'
until_ "it runs as that user" has_said "runs as nobody"
apply_worker 'limits.memory = "64M"'
until_ "it gets that signal" has_said interrupted
if grep --quiet memory /sys/fs/cgroup/cgroup.controllers; then
    until_ "it is limited" grep --quiet 67108864 /sys/fs/cgroup/system.slice/worker.service/memory.max
else
    until_ "the limit is refused" says "cannot be enforced"
fi
quorate app stop shop >/dev/null
until_ "it is stopped" says stopped

step "a unit reads its secret's file and has its host name, whoever chooses its user"
chmod o+x "$QUORATE_DATA"
# As on a real machine, where systemd does this. Credentials need it.
mount --make-rshared /run
echo open-sesame | quorate secret set WORD >/dev/null
while read -r name in_unit in_definition; do
    cat >/etc/systemd/system/worker.service <<UNIT
[Service]
$in_unit
ExecStart=/bin/sh -c 'echo \$\$(uname -n) \$\$(getent hosts $name) \$\$(cat \$\$WORD_FILE); exec sleep 1000'
UNIT
    systemctl daemon-reload
    apply_worker "$(printf 'hostname = "%s"\nsecret_files = ["WORD"]\n%s' "$name" "$in_definition")"
    quorate app start shop >/dev/null 2>&1
    until_ "$name has both" has_said "$name 127.0.0.1 $name open-sesame"
done <<'CASES'
as-root User=root
of-definition User=root user="nobody"
of-unit User=daemon
dynamic DynamicUser=yes
CASES
quorate app stop shop >/dev/null
until_ "it is stopped" says stopped

# Commits without an fsync, and records the rows that it finds and each that is acknowledged.
cat >/srv/writer.sh <<'SCRIPT'
sql() { sqlite3 -cmd '.timeout 5000' "$QUORATE_DATABASE_MAIN" "PRAGMA synchronous=OFF; $1"; }
number=$(sql 'CREATE TABLE IF NOT EXISTS t (x); SELECT count(*) FROM t') || exit
echo "found $number" >>"$1"
files=${QUORATE_FILES_1:-/tmp}
[ "$number" = 0 ] || [ -s "$files/$number" ] || exit
while echo upload >"$files/$((number + 1))" && sql 'INSERT INTO t VALUES (1)'; do
    number=$((number + 1))
    echo "told $number" >>"$1"
    sleep 0.02
done
SCRIPT
mkdir --mode=777 /srv/notes
last() { grep "^$1" "$notes" | tail -n 1 | cut -d ' ' -f 2; }
has_passed() { [ "$(last told)" -gt "$1" ]; }
# Fails if commits are acknowledged during the next second.
stalls() {
    local before
    sleep 0.5
    before=$(last told)
    sleep 1
    [ "$(last told)" = "$before" ] || fail "commits are acknowledged without replication"
}

step "a unit's commits wait for its node"
notes=/srv/notes/unit
cat >/etc/systemd/system/writer.service <<'UNIT'
[Service]
User=nobody
PrivateTmp=yes
ExecStartPre=-/bin/sh -c 'sqlite3 "$QUORATE_DATABASE_MAIN" "CREATE TABLE migrated (x)"'
ExecStart=/bin/sh /srv/writer.sh \
    /srv/notes/unit
UNIT
systemctl daemon-reload
install --directory --owner=nobody /srv/writer
printf 'name = "writer"\nunit = "writer.service"\nttl = "20s"\nfiles = ["/srv/writer"]\ndatabase.main = { path = "/srv/writer/main.db", copies = 1 }\n' |
    quorate app apply - >/dev/null
until_ "it commits" has_passed 10
[[ $(quorate app status writer) != *"did not wait"* ]] || fail "a commit has bypassed the gate"
process=$(systemctl show --property MainPID --value node)
kill -STOP "$process"
stalls
kill -CONT "$process"
until_ "it commits again" has_passed "$(($(last told) + 10))"
[ "$(grep --count found "$notes")" = 1 ] || fail "it was restarted"
quorate app remove writer >/dev/null
until_ "its migration is there" sqlite3 /srv/writer/main.db 'SELECT * FROM migrated'

if ! command -v podman >/dev/null; then
    echo "NOT RUN: containers, which need podman"
    exit 0
fi
# Build an image that contains a shell and its libraries.
mkdir -p /srv/image/bin /srv/image/tmp /etc/containers
for program in sh sleep sqlite3; do
    cp "$(command -v $program)" /srv/image/bin
    ldd "$(command -v $program)" | grep -o '/[^ ]*' | while read -r library; do
        mkdir -p "/srv/image$(dirname "$library")"
        cp --dereference "$library" "/srv/image$library"
    done
done
printf '[storage]\ndriver = "vfs"\nrunroot = "/run/containers"\ngraphroot = "/srv/containers"\n' >/etc/containers/storage.conf
printf '[engine]\ncgroup_manager = "cgroupfs"\nevents_logger = "file"\nruntime = "crun"\n[containers]\ncgroups = "disabled"\n' >/etc/containers/containers.conf
cat >/srv/shop.toml <<'FILE'
name = "shop"
image = "shop:7"
args = ["/bin/sh", "-c", "trap 'exit 0' TERM; echo hello $COLOUR from $HOME; sleep 1000 & wait"]
env = { COLOUR = "blue", HOME = "inside" }
mounts = ["/srv:/data:ro"]
FILE
runs() { [ -n "$(podman ps --quiet --filter label=quorate.app=shop)" ]; }

step "the status suggests fixes for a missing engine and a missing image"
quorate app apply /srv/shop.toml >/dev/null
quorate app start shop >/dev/null 2>&1
until_ "there is no engine" says "systemctl enable --now podman.socket"
systemd-run --quiet --unit=engine podman system service --time=0 unix:///run/engine.sock
until_ "the engine listens" test -S /run/engine.sock
quorate app restart shop >/dev/null
until_ "there is no image" says "docker pull shop:7"

step "a container runs, and its output is logged"
tar --create --directory /srv/image . | podman import - shop:7 >/dev/null 2>&1
quorate app restart shop >/dev/null
until_ "the container is ready" is_ready
runs || fail "it does not run"
until_ "its output is there" has_said "hello blue from inside"

step "a container on the host's network has its host name"
cat >/srv/worker.toml <<'FILE'
name = "shop"
image = "shop:7"
hostname = "queue"
args = ["/bin/sh", "-c", "trap exit TERM; read -r name </proc/sys/kernel/hostname; while read -r line; do echo $name has $line; done </etc/hosts; sleep 1000 & wait"]
FILE
quorate app apply /srv/worker.toml >/dev/null
until_ "the name resolves" has_said "queue has 127.0.0.1 queue"
quorate app apply /srv/shop.toml >/dev/null
until_ "it is ready again" is_ready

step "it ends though its node hangs"
process=$(systemctl show --property MainPID --value node)
gone_after "kill -STOP $process" runs
kill -CONT "$process"
until_ "it is ready again" is_ready

step "it ends though all that is called quorate is killed"
gone_after "pkill -KILL quorate" runs
node
until_ "it is ready again" is_ready

step "what outlives all of them ends when the node is there again"
systemctl kill --signal=KILL node
has_gone() { [ "$(systemctl is-active node)" != active ]; }
until_ "the node is gone" has_gone
container=$(podman ps --quiet)
node
until_ "it is ready again" is_ready
[ "$(podman ps --quiet)" != "$container" ] || fail "the old one runs on"

step "a container gets its user, stop signal and network"
cat >/srv/worker.toml <<'FILE'
name = "shop"
image = "shop:7"
args = ["/bin/sh", "-c", "trap 'echo got USR1; exit' USR1; while read -r line; do echo $line; done </proc/self/status; sleep 1000 & wait"]
user = "1234:1234"
stop_signal = "SIGUSR1"
network = "back"
FILE
# Applied to a running application, it would be rolled back.
quorate app stop shop >/dev/null
quorate app apply /srv/worker.toml >/dev/null
quorate app start shop >/dev/null
until_ "there is no network" says "docker network create back"
podman network create --internal --disable-dns back >/dev/null
quorate app restart shop >/dev/null
until_ "it runs as that user" has_said "Uid: 1234"
[ "$(podman ps --format '{{.Networks}}')" = back ] || fail "it is not in its network"
quorate app apply /srv/shop.toml >/dev/null
until_ "it gets that signal" has_said "got USR1"

step "health checks run inside the container"
printf 'FROM shop:7\nHEALTHCHECK CMD echo unwell; test ! -e /data/unwell\n' >/srv/image/Containerfile
podman build --quiet --format docker --tag shop:8 /srv/image >/dev/null
{
    sed s/shop:7/shop:8/ /srv/shop.toml
    echo 'health.own = { image = true, every = "1s", within = "20s" }'
    echo 'health.mount = { run = ["/bin/sh", "-c", "test -d /data/image"], within = "20s" }'
} | quorate app apply - >/dev/null
until_ "the image's check passes" says "check own: passing"
touch /srv/unwell
until_ "it is restarted" says "failed 3 times in a row: it exited with code 1: unwell"
quorate app apply --wait /srv/shop.toml >/dev/null

step "another container that would start by itself is refused"
quorate app stop shop >/dev/null
until_ "it is stopped" says stopped
! runs || fail "it runs on"
podman create --quiet --restart=always --name old shop:7 /bin/sleep 1 >/dev/null
quorate app start shop >/dev/null
until_ "it is refused" says "docker rm -f old"
quorate app remove shop >/dev/null
podman rm old >/dev/null

step "a container fails over with every acknowledged commit and its file"
notes=/srv/notes/container
peer() { quorate --data "/var/lib/node$1" "${@:2}"; }
run_peer() {
    systemctl reset-failed "node$1" 2>/dev/null || true
    systemd-run --quiet --unit="node$1" --setenv=QUORATE_HTTP --setenv=DOCKER_HOST \
        /test/quorate --data "/var/lib/node$1" up --apps --listen "127.0.0.1:447$1"
}
for at in 2 3; do
    id=$(peer "$at" id 2>/dev/null)
    run_peer "$at"
    until_ "the node starts" test -S "/var/lib/node$at/control.sock"
    peer "$at" join "$(quorate invite "$id" 2>/dev/null)" >/dev/null 2>&1
    until_ "the node is added" quorate cluster add "$id"
done
cat >/srv/shop.toml <<'FILE'
name = "shop"
image = "shop:7"
args = ["/bin/sh", "/data/writer.sh", "/data/notes/container"]
user = "1234"
mounts = ["/srv/writer.sh:/data/writer.sh:ro", "/srv/notes:/data/notes"]
database.main.path = "main.db"
files = ["uploads"]
FILE
mkdir -p "$QUORATE_DATA/apps/shop/files"
chown 1234 "$QUORATE_DATA/apps/shop/files"
sqlite3 "$QUORATE_DATA/apps/shop/files/main.db" 'CREATE TABLE t (x)'
quorate app apply /srv/shop.toml >/dev/null
until_ "it commits" has_passed 10
is_replicated() { [ "$(quorate app status shop | grep --count 'has every commit')" = 4 ]; }
until_ "it has two replicas" is_replicated
! says "did not wait" || fail "a commit has bypassed the gate"
systemctl kill --signal=KILL node2 node3
stalls
systemctl kill --kill-who=main --signal=KILL node
until_ "the container ends" eval '! runs'
acknowledged=$(last told)
for at in 2 3; do until_ "the node can be started" run_peer "$at"; done
export QUORATE_DATA=/var/lib/node2
until_ "it commits on another node" has_passed "$((acknowledged + 10))"
printf '  %s acknowledged, %s found\n' "$acknowledged" "$(last found)"
[ "$(last found)" -ge "$acknowledged" ] || fail "commits are lost"
systemctl stop node2 node3 engine
