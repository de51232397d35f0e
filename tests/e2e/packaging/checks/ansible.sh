# shellcheck shell=bash source=tests/e2e/packaging/common.sh
. "$(dirname "$0")/../common.sh"

release 1.0.0 "$previous" --only deb apt rpm dnf
release 1.0.1 "$binary" --only deb apt rpm dnf role
serve
cd "$work"
quietly ansible-galaxy role install "file://$site/quorate-1.0.1-ansible.tar.gz,,quorate"

# In place of ssh, whose last two arguments are the host and the command.
cat >enter <<END
#!/bin/bash
exec nsenter --all --target "\$(<"$work/\${*: -2:1}.pid")" env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root sh -c "\${*: -1}"
END
chmod +x enter
export ANSIBLE_SSH_EXECUTABLE=$work/enter ANSIBLE_SSH_TRANSFER_METHOD=piped ANSIBLE_PIPELINING=true
export ANSIBLE_DISPLAY_SKIPPED_HOSTS=false
cat >play.yml <<END
- hosts: quorate
  gather_subset: ["!all", "!min", pkg_mgr]
  vars:
    ansible_python_interpreter: /usr/bin/python3
    quorate_repository: $url
    quorate_key_file: $site/quorate.asc
  pre_tasks:
    - set_fact: {ansible_facts: {pkg_mgr: dnf}}
      when: inventory_hostname == groups.quorate | last
  roles: [quorate]
END

# Boots three hosts. The last uses dnf, the others apt.
inventory() {
    hosts=("$@")
    echo "[quorate]" >hosts
    for n; do
        boot "$n"
        echo "h$n quorate_address=10.77.0.$n" >>hosts
    done
    use_rpm "$3"
}
play() { ansible-playbook --inventory hosts play.yml --extra-vars "{quorate_settings: {apps: true}}" "$@"; }
pids() { for n in "${hosts[@]}"; do main_pid "$n"; done; }
current=(--extra-vars "quorate_version=1.0.1 quorate_secret=$(head -c 24 /dev/urandom | base64)")

# Writes new keys through each host in turn, and records those that were acknowledged.
write() {
    for ((key = 0; key < 100000; key++)); do
        [ ! -e stop ] || return 0
        if node "${hosts[key % 3]}" reg put "written/$key" "$key" --timeout 5s >/dev/null 2>&1; then
            echo "written/$key" >>acknowledged
        fi
        sleep 0.1
    done
}

step "the role installs the previous version, and its nodes are joined with commands that every version has"
inventory 1 2 3
quietly play --extra-vars "quorate_version=1.0.0 quorate_apps=false"
quietly node 1 cluster init
for n in 2 3; do
    quietly node $n join "$(node 1 invite "$(node $n id)" 2>/dev/null)"
    eventually node 1 cluster add "$(node $n id)"
done
eventually voters 3 node 1
for n in 1 2 3; do runs $n "$previous"; done
printf 'name = "sleeper"\nrun = ["sleep", "3600"]\n' | on 1 sh -c 'cat >/run/sleeper.toml'
quietly node 1 app apply /run/sleeper.toml

step "a rolling upgrade loses no write, and stops one node at a time"
write &
writer=$!
eventually test -s acknowledged
play "${current[@]}" >log 2>&1 || fail "$(<log)"
touch stop
wait $writer
for n in 1 2 3; do
    runs $n "$binary"
    same "" comm -23 <(sort acknowledged) <(node $n --json reg list written/ | jq -r .key | sort)
    eventually node $n doctor --strict
done
echo "  all $(wc -l <acknowledged) acknowledged writes are on every node"
# The hosts share a monotonic clock.
for n in 1 2 3; do
    on $n systemctl show --property ActiveExitTimestampMonotonic,ActiveEnterTimestampMonotonic quorate
done | sort -t = -k 2n | grep -oE 'Exit|Enter' | same "Exit Enter Exit Enter Exit Enter" xargs
same 3 grep -c '^changed' <(grep -A 1 'Move applications away' log)
same "false false false" xargs < <(node 1 --json node list | jq .cordoned)
eventually node 1 app status sleeper

step "the hosts change to the unit for applications, which new hosts get by default"
quietly play "${current[@]}" --extra-vars quorate_apps=true
export node_user=root node_unit=quorate-apps
for n in 1 2 3; do runs $n "$binary"; done
same "" comm -23 <(sort acknowledged) <(node 1 --json reg list written/ | jq -r .key | sort)
eventually node 1 app status sleeper
for n in 1 2 3; do on $n systemctl stop quorate-apps; done

step "on new hosts, the role forms a cluster unattended"
inventory 4 5 6
quietly play "${current[@]}"
eventually voters 3 node 4

step "a second run changes nothing, nor does check mode"
before=$(pids)
same 3 grep -c 'changed=0 .*failed=0' <(play "${current[@]}" 2>&1)
changed=("${current[@]}" --extra-vars "{quorate_environment: {RUST_LOG: info}, quorate_timeout: 4}")
same 3 grep -c 'changed=[1-9].*failed=0' <(play "${changed[@]}" --check 2>&1)
same "$before" pids

step "no member is restarted while another is cut off"
ip link set h6 down
refused "failed=1" play "${changed[@]}"
same "$before" pids
ip link set h6 up
eventually node 6 reg put back yes

step "an invalid setting stops the run at the first host, and the next run repairs it"
refused "failed=1" play "${changed[@]}" --extra-vars "{quorate_settings: {prune: sometimes}}"
same "$(tail -n 2 <<<"$before")" tail -n 2 <(pids)
quietly play "${changed[@]}" --extra-vars quorate_timeout=120
for n in 4 5 6; do on $n grep -qz '^RUST_LOG=info$' "/proc/$(main_pid $n)/environ"; done
eventually voters 3 node 4
