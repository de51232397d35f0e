# shellcheck shell=sh
# boot.sh memory|disk FOLDER CGROUP: boots systemd in new namespaces, but in the caller's network.
#
# The root is this system's, with the files in FOLDER/upper. Changes go to memory, or to that directory. systemd starts
# /test/quorate-test.service, with the mounts in /test/fstab.
set -e

if [ $# = 3 ]; then
    echo 0 >"$3/cgroup.procs"
    exec unshare --mount --pid --fork --kill-child --uts --ipc --cgroup sh "$0" "$1" "$2"
fi

changes=$2
if [ "$1" = memory ]; then
    changes=$2/memory
    mount --mkdir -t tmpfs none "$changes"
    cp -a "$2/upper" "$changes"
fi

root="$changes/root"
mkdir -p "$root" "$changes/work"
mount -t overlay overlay -o "lowerdir=/,upperdir=$changes/upper,workdir=$changes/work" "$root"
mount -t proc proc "$root/proc"
mount -t sysfs -o ro sysfs "$root/sys"
# Volumes set the limits of their own file systems there.
for place in fs devices/virtual/bdi; do mount --bind "/sys/$place" "$root/sys/$place"; done
mount -t cgroup2 none "$root/sys/fs/cgroup"
for place in run tmp; do mount -t tmpfs none "$root/$place"; done

mount -t tmpfs -o mode=755 none "$root/dev"
# Copies, not bind mounts: a container runtime changes the owner of /dev/null.
for device in null zero full random urandom tty; do cp -a "/dev/$device" "$root/dev/"; done
# For volumes. The kernel creates further loop devices on demand, but their files only in the real /dev.
for device in fuse loop-control; do [ ! -e "/dev/$device" ] || cp -a "/dev/$device" "$root/dev/"; done
for number in $(seq 0 63); do mknod -m 600 "$root/dev/loop$number" b 7 "$number"; done
mkdir "$root/dev/pts" "$root/dev/shm" "$root/dev/mqueue"
mount -t devpts -o newinstance,ptmxmode=0666 devpts "$root/dev/pts"
ln -s pts/ptmx "$root/dev/ptmx"

cp "$root/test/quorate-test.service" "$root/etc/systemd/system/"
# These would change the shared kernel, or start maintenance jobs.
for unit in systemd-sysctl.service systemd-binfmt.service systemd-modules-load.service timers.target; do
    ln -sf /dev/null "$root/etc/systemd/system/$unit"
done
[ ! -e "$root/test/fstab" ] || mount --all --fstab "$root/test/fstab" --target-prefix "$root"
# Build images contain this file, which prevents services from starting.
rm -f "$root/usr/sbin/policy-rc.d"
# Skip rebuilding the man page index after each installation.
rm -f "$root/var/lib/man-db/auto-update"

cd "$root"
mkdir -p before
pivot_root . before
umount -l /before
exec env -i container=quorate PATH=/usr/sbin:/usr/bin:/sbin:/bin \
    /lib/systemd/systemd --system --unit=quorate-test.service --show-status=false >/dev/null 2>&1
