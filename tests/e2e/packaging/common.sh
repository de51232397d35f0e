# shellcheck shell=bash
# Helpers for the checks, which `cargo xtask test packaging` starts in new namespaces. Host N has the address 10.77.0.N.
set -eEuo pipefail
trap 'echo "FAIL: ${BASH_SOURCE[0]}:$LINENO: $BASH_COMMAND" >&2' ERR
# shellcheck source=tests/e2e/packaging/tools.sh
. "$(dirname "${BASH_SOURCE[0]}")/tools.sh"
: "${binary:?}" "${work:?}" "${groups:?}" "${previous:=$binary}"

packaging=$root/runtime-tokio/packaging site=$work/site url=http://10.77.0.254:8000
export HOME=$work/home LC_ALL=C.UTF-8 no_proxy='*' PYTHONDONTWRITEBYTECODE=1
mkdir -m 700 "$HOME"
mount -t tmpfs none /run
# crun gives a container's standard streams to its user, which must not happen to the machine's /dev/null.
mknod -m 666 /run/null c 1 3
mount --bind /run/null /dev/null
exec </dev/null
ip link set lo up
ip link add lan type bridge
ip address add 10.77.0.254/24 dev lan
ip link set lan up

new_key() { quietly gpg --batch --passphrase '' --quick-generate-key "$1" rsa2048 sign never; }

# release VERSION BINARY OPTION...: adds a signed release to the site.
release() {
    gpg --list-keys release >/dev/null 2>&1 || new_key release
    quietly nice "$packaging/make.py" --quick --out "$site" --url $url --sign release --version "$1" --binary "${@:2}"
}

# old_package COMMIT OPTION...: packages the previous binary as that commit did, in $work/old/out.
old_package() {
    git clone --quiet --shared --no-checkout "$root" "$work/old"
    git -C "$work/old" checkout --quiet "$1"
    # The script needs cargo only for the bill of materials, which no check reads, and this namespace has no registry.
    mkdir "$work/old/bin"
    ln -s /bin/true "$work/old/bin/cargo"
    PATH=$work/old/bin:$PATH \
        quietly nice "$work/old/runtime-tokio/packaging/make.py" --quick --binary "$previous" --out "$work/old/out" "${@:2}"
}

serve() {
    python3 -m http.server --bind 10.77.0.254 --directory "$site" 8000 >/dev/null 2>&1 &
    eventually curl --fail $url/SHA256SUMS
}

# connect N [ADDRESS]: creates the network namespace hN.
connect() {
    ip netns add "h$1"
    ip link add "h$1" master lan up type veth peer eth0 netns "h$1"
    ip -n "h$1" address add "10.77.0.${2:-$1}/24" dev eth0
    ip -n "h$1" link set eth0 up
    ip -n "h$1" link set lo up
}

# boot N: starts systemd on this machine's files, with changes kept in memory.
boot() {
    local machine=$work/h$1
    connect "$1"
    mkdir -p "$machine/upper/test" "$groups/h$1"
    printf '[Unit]\nWants=dbus.socket\n[Service]\nExecStart=sleep infinity\n' >"$machine/upper/test/quorate-test.service"
    nsenter --net="/run/netns/h$1" sh "$root/tests/harness/quorate_harness/boot.sh" memory "$machine" "$groups/h$1" &
    eventually grep . "/proc/$!/task/$!/children"
    tr -d ' ' <"/proc/$!/task/$!/children" >"$machine.pid"
    eventually on "$1" systemctl is-active quorate-test
    on "$1" sh -c "hostname h$1; rm -rf /etc/apt/sources.list /etc/apt/sources.list.d/* /var/lib/apt/lists/*"
    # A build image may answer dpkg's questions, which a user's machine does not.
    on "$1" sh -c 'rm -f /etc/dpkg/dpkg.cfg.d/*'
}

# on N COMMAND...: runs a command on a booted host.
on() {
    nsenter --all --target "$(<"$work/h$1.pid")" env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LC_ALL=C.UTF-8 \
        DEBIAN_FRONTEND=noninteractive "${@:2}"
}

# node N ARGUMENT...: runs a command of the packaged node.
node() { on "$1" runuser -u "${node_user:-quorate}" -- quorate --data /var/lib/quorate "${@:2}"; }

main_pid() { on "$1" systemctl show --property MainPID --value "${2:-${node_unit:-quorate}}"; }

# runs N BINARY: the host's service is a process of this binary, and of the installed file.
runs() {
    on "$1" cmp "/proc/$(main_pid "$1")/exe" - <"$2"
    same /usr/bin/quorate on "$1" readlink "/proc/$(main_pid "$1")/exe"
}

# Prepares a host for dnf. RPM's database is empty on Debian, so a package declares what the system has.
use_rpm() {
    on "$1" sh -e <<'END' >/dev/null 2>&1
mkdir -p /etc/rpm /etc/dnf/vars /etc/yum.repos.d /etc/pki/rpm-gpg
echo '%_dbpath /var/lib/rpm' >/etc/rpm/macros
echo 1 >/etc/dnf/vars/releasever
{
    printf '%s\n' 'Name: base' 'Version: 1' 'Release: 1' 'Summary: base' 'License: none' 'Provides: /bin/sh /usr/sbin/useradd'
    ldd /usr/bin/dpkg /usr/bin/apt | grep -o '/[^ ]*\.so[^ ]*' | /usr/lib/rpm/elfdeps --provides | sed 's/^/Provides: /'
    printf '%s\n' 'Provides: rtld(GNU_HASH)' %description %files
} >/tmp/base.spec
rpmbuild -bb /tmp/base.spec
rpm --install /root/rpmbuild/RPMS/*/base-*.rpm
END
}

# voters COUNT COMMAND...: the node that the command reaches sees a healthy cluster of this many voters.
voters() {
    "${@:2}" --json cluster status |
        jq -e ".health == \"whole\" and ([.members[] | select(.seat == \"voter\")] | length) == $1"
}

# The parts of a package's life that apt and dnf share. Host 1 must be running the node.
check_units() {
    step "the environment file reaches the node, and an instance of the template runs a mirror beside it"
    on 1 sh -e <<'END'
echo QUORATE_HTTP=127.0.0.1:5000 >>/etc/quorate/quorate.env
printf 'listen = "0.0.0.0:4471"\nhttp = "off"\n' >/etc/quorate/quorate-second.toml
echo 'QUORATE_ARGS=mirror serve --quota 1GB' >/etc/quorate/quorate-second.env
systemctl restart quorate
systemctl enable --quiet --now quorate@second
END
    quietly on 1 curl --fail http://127.0.0.1:5000/livez
    quietly on 1 runuser -u quorate -- quorate --data /var/lib/quorate-second mirror status
    same 600 on 1 stat --format %a /etc/quorate/quorate.env
}

# check_upgrade COMMAND...: the command restarts both units, and keeps the data and the settings.
check_upgrade() {
    local second
    second=$(main_pid 1 quorate@second)
    quietly on 1 "$@"
    runs 1 "$binary"
    same active on 1 systemctl is-active quorate@second
    [ "$(main_pid 1 quorate@second)" != "$second" ]
    same green node 1 get colour
    quietly on 1 curl --fail http://127.0.0.1:5000/livez
}

# check_removal COMMAND...: the command stops both units, and keeps the data.
check_removal() {
    quietly on 1 "$@"
    refused inactive on 1 systemctl is-active quorate quorate@second
    on 1 test ! -e /usr/bin/quorate -a -s /var/lib/quorate/identity.key
}

# Podman with its own storage, and without cgroups.
containers() {
    export CONTAINERS_CONF=$work/containers.conf CONTAINERS_STORAGE_CONF=$work/storage.conf
    printf '[engine]\ncgroup_manager="cgroupfs"\nevents_logger="file"\nruntime="crun"\n' >"$CONTAINERS_CONF"
    printf '[containers]\ncgroups="disabled"\nlog_driver="k8s-file"\ndefault_ulimits=[]\n' >>"$CONTAINERS_CONF"
    printf '[network]\nnetwork_config_dir="%s/networks"\n' "$work" >>"$CONTAINERS_CONF"
    printf '[storage]\ndriver="overlay"\ngraphroot="%s/storage"\nrunroot="/run/storage"\n' "$work" >"$CONTAINERS_STORAGE_CONF"
    mount -t tmpfs none /dev/shm
    mount -t cgroup2 none /sys/fs/cgroup
    quietly podman load --input "$site"/quorate-*.oci.tar
}
