#!/usr/bin/env python3
"""The Debian package on a machine of its own: this one's files, changed in memory, under a systemd that is the first
process of its namespaces. It has no network but its own loopback."""

import re
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from quorate_harness import ROOT

HERE = Path(__file__).resolve().parent
TIMEOUT_S = 300
# Exit code of the script if the test system cannot be started.
NOT_RUN = 75
SERVICE = """[Unit]
DefaultDependencies=no
[Service]
Type=oneshot
ExecStart=/test/installed.sh /test/one.deb /test/newer.deb
ExecStopPost=/bin/sh -c 'echo "$SERVICE_RESULT" >/test/result'
StandardOutput=append:/test/output
StandardError=append:/test/output
TimeoutStartSec=infinity
"""
# In a mount namespace of its own: the machine's files, and a group for its processes.
BEGIN = """set -e
mount -t tmpfs none "$1"
mkdir "$1/upper" "$1/work" "$1/root" "$1/groups"
mount -t cgroup2 none "$1/groups"
group="$1/groups/quorate-installed-$$"
mkdir "$group"
echo 0 >"$group/cgroup.procs"
cp -r "$2" "$1/upper/test"
unshare --mount --pid --fork --kill-child --net --uts --ipc --cgroup sh -c "$3" sh "$1" 2>"$1/boot" &
turns=0
until [ -e "$1/upper/test/result" ] || ! kill -0 $! 2>/dev/null; do
    sleep 0.2
    turns=$((turns + 1))
    # It begins with the first step at once, if it can be the first process here at all.
    [ -e "$1/upper/test/output" ] || [ "$turns" -lt 300 ] || break
done
if [ -e "$1/upper/test/output" ]; then
    cat "$1/upper/test/output"
    result=$(cat "$1/upper/test/result" 2>/dev/null) || result="systemd ended before the test"
else
    echo "NOT RUN: systemd does not start in namespaces here: $(cat "$1/boot")"
    result=none
fi
# Its first process takes all others with it.
kill -KILL $(cat /proc/$!/task/$!/children) 2>/dev/null || true
wait || true
echo 0 >"$1/groups/cgroup.procs"
find "$group" -depth -type d -exec rmdir {} \\;
[ "$result" != none ] || exit 75
[ "$result" = success ] || { echo "the package: $result" >&2; exit 1; }
"""
# In all of its namespaces: what a machine has when it starts, and then its first process.
BOOT = """set -e
root="$1/root"
mount -t overlay overlay -o "lowerdir=/,upperdir=$1/upper,workdir=$1/work" "$root"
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
"""


def packages(binary: Path, out: Path) -> tuple[Path, Path]:
    """The package of this binary, and one that differs in its version."""
    make = ROOT / "runtime-tokio/packaging/make.py"
    made, stripped = out / "made", out / "quorate"
    subprocess.run(["strip", "-o", stripped, binary], check=True)
    command: list[str | Path] = [make, "--quick", "--only", "deb", "--binary", stripped, "--out", made]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    stripped.unlink()
    one = out / "one.deb"
    shutil.move(next(made.glob("*.deb")), one)
    shutil.rmtree(made)
    tree = out / "tree"
    subprocess.run(["dpkg-deb", "--raw-extract", one, tree], check=True)
    control = tree / "DEBIAN/control"
    control.write_text(re.sub(r"(?m)^Version: .*$", r"\g<0>+newer", control.read_text()))
    subprocess.run(
        ["dpkg-deb", "--root-owner-group", "-Zgzip", "-z1", "--build", tree, out / "newer.deb"],
        check=True,
        stdout=subprocess.DEVNULL,
    )
    shutil.rmtree(tree)
    return one, out / "newer.deb"


def run_isolated(out: Path, service: str) -> bool:
    """Runs a unit in a system of its own, with `out` as `/test`. Returns false if no such system can start here."""
    (out / "quorate-test.service").write_text(service)
    machine = out.with_name("machine")
    machine.mkdir()
    command: list[str | Path] = ["unshare", "--mount", "--propagation", "private", "sh", "-c", BEGIN, "sh"]
    code = subprocess.run([*command, machine, out, BOOT], check=False, timeout=TIMEOUT_S).returncode
    if code not in (0, NOT_RUN):
        sys.exit(1)
    return code == 0


def main() -> None:
    """Builds and lints the package, then tests its installation, upgrade and removal."""
    binary = Path(sys.argv[1]).absolute()
    started = time.monotonic()
    with tempfile.TemporaryDirectory() as folder:
        out = Path(folder) / "test"
        out.mkdir()
        one, _ = packages(binary, out)
        if shutil.which("lintian"):
            # Releases are statically linked, but the test binary may not be.
            suppressed = "--suppress-tags=missing-dependency-on-libc"
            subprocess.run(["lintian", "--allow-root", "--fail-on", "error", suppressed, one], check=True)
        shutil.copy(HERE / "installed.sh", out)
        if not run_isolated(out, SERVICE):
            return
    print(f"the package was installed, upgraded, removed and purged in {time.monotonic() - started:.0f} s")


if __name__ == "__main__":
    main()
