# Prints what `quorate setup` needs to know of a server, as KEY=VALUE. $1 is the data directory.
has() { command -v "$1" >/dev/null; }
echo "system=$(uname -s)"
echo "name=$(uname -n)"
echo "machine=$(uname -m)"
echo "kernel=$(uname -r)"
echo "clock=$(date +%s)"
echo "address=$(echo "$SSH_CONNECTION" | cut -d ' ' -f 3)"
directory=$1
until [ -d "$directory" ]; do directory=$(dirname "$directory"); done
echo "free_kib=$(df -Pk "$directory" | awk 'NR == 2 { print $4 }')"
[ ! -d /run/systemd/system ] || echo systemd=
[ ! -c /dev/fuse ] || echo fuse=
[ ! -c /dev/loop-control ] || echo loop=
! has mke2fs || echo e2fsprogs=
! has podman || echo engine=podman
! has dockerd || echo engine=docker
for directory in /root/.docker /usr/local/lib/docker /usr/local/libexec/docker /usr/lib/docker /usr/libexec/docker; do
    [ ! -x "$directory/cli-plugins/docker-compose" ] || echo compose=
done
case $(docker-compose version --short 2>/dev/null) in "" | 1.*) ;; *) echo compose= ;; esac
! has dnf || echo packages=dnf
! has apt-get || echo packages=apt
[ ! -e /usr/lib/systemd/system/quorate.service ] || echo packaged=
[ ! -e /usr/local/lib/systemd/system/quorate-apps.service ] || echo installed=
! has quorate || echo "version=$(quorate --version)"
[ ! -e "$1/identity.key" ] || echo has_data=
if [ -e "$1/identity.key" ] && has quorate; then
    echo "status=$(quorate --data "$1" --json status 2>/dev/null | head -n 1)"
    echo "cluster=$(quorate --data "$1" --json cluster status 2>/dev/null | head -n 1)"
fi
