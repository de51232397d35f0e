# shellcheck shell=bash source=tests/e2e/packaging/common.sh
. "$(dirname "$0")/../common.sh"

last_packaging=bd3ad400
old_package $last_packaging --only deb
release 100.0.0 "$binary" --only deb
cd "$work"
head -c 24 /dev/urandom | base64 >secret

install_package() {
    on "$1" sh -c 'cat >/tmp/quorate.deb' <"$2"
    quietly on "$1" apt-get install --yes /tmp/quorate.deb
}
request() { curl --silent --fail --max-time 10 "$@"; }

# put_KIND N KEY writes through host N, and list_KIND N prints the keys that it has.
kinds=(orders registry etcd store)
put_orders() { request --data "" "http://10.77.0.$1:8080/$2"; }
put_registry() { node "$1" reg put "registry/$2" "$2" --timeout 5s; }
put_etcd() {
    jq --null-input --arg it "$2" '{key: "etcd/\($it)" | @base64, value: $it | @base64}' |
        request --data @- "http://10.77.0.$1:2379/v3/kv/put"
}
put_store() { node "$1" put "store/$2" "$2"; }
intact() { jq -r '(.key | sub(".*/"; "")) as $it | select(.value == $it) | $it'; }
list_orders() { request "http://10.77.0.$(primary):8080/"; }
list_registry() { node "$1" --json reg list registry/ | intact; }
list_etcd() { node "$1" --json reg list etcd/ | intact; }
list_store() { node "$1" --json list store/ | intact; }

primary() {
    local n
    for n in 1 2 3; do
        [ -z "$(on $n ss --no-header --listening --tcp sport 8080)" ] || echo $n
    done | grep .
}

# Writes through each host in turn, and records the acknowledged keys in the file KIND.
write() {
    local key=0
    until [ -e stop ]; do
        key=$((key + 1))
        if "put_$1" $((key % 3 + 1)) $key >/dev/null 2>&1; then
            echo $key >>"$1"
        fi
        sleep 0.05
    done
}

has_lines() { (($(wc -l <"$1") >= $2)); }
progress() {
    for kind in "${kinds[@]}"; do
        eventually has_lines "$kind" $(($(wc -l <"$kind") + 10))
    done
}
has_all() { same "" comm -23 <(sort "$1") <("list_$1" "$2" | sort); }

step "three hosts with the last release run a program with a database and files"
for n in 1 2 3; do
    boot $n
    install_package $n "$work"/old/out/*.deb
    on $n sh -c 'cat >/opt/receipts.py' <"$here/receipts.py"
    on $n install --owner quorate --mode 600 /dev/stdin /etc/quorate/secret < <(cat secret)
    on $n sh -c 'cat >>/etc/quorate/quorate.toml' <<END
bootstrap = 3
join = ["10.77.0.1", "10.77.0.2", "10.77.0.3"]
secret_file = "/etc/quorate/secret"
apps = true
etcd = "10.77.0.$n:2379"
etcd_auth = "none"
END
    on $n systemctl restart quorate
    runs $n "$previous"
done
eventually voters 3 node 1
eventually node 1 cluster upgrade
quietly node 1 app apply - <<END
name = "shop"
run = ["python3", "/opt/receipts.py"]
ready = "tcp:8080"
database.main.path = "main.db"
files = ["receipts"]
END
writers=()
for kind in "${kinds[@]}"; do
    touch "$kind"
    write "$kind" &
    writers+=($!)
done
progress

step "each host is upgraded under load while it is the primary, the second without a drain"
for n in 1 2 3; do
    eventually node $n app move shop h$n
    eventually same $n primary
    progress
    [ $n = 2 ] || quietly node $n node drain h$n
    before=$(main_pid $n quorate)
    install_package $n "$site"/*.deb
    # The package leaves a member of a cluster running.
    same "$before" main_pid $n quorate
    on $n systemctl restart quorate
    runs $n "$binary"
    eventually node $n node uncordon h$n
    eventually node $n backup disable
    eventually node $n doctor --strict
    progress
done
level() { node "$1" --json cluster status | jq '.supported_level - .feature_level'; }
for n in 1 2 3; do eventually same 0 level $n; done

step "after a kill of the primary, every host has every acknowledged write"
eventually node 1 app check shop
on "$(primary)" systemctl kill --signal KILL quorate
progress
touch stop
wait "${writers[@]}"
for n in 1 2 3; do
    eventually node $n app move shop h$n
    eventually same $n primary
    for kind in "${kinds[@]}"; do eventually has_all "$kind" $n; done
    eventually node $n doctor --strict
done
wc -l "${kinds[@]}"
