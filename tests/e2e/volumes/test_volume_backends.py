"""Volumes in containers on real engines, and in units of a real systemd."""

import re
import shutil
from collections.abc import Sequence
from pathlib import Path

from quorate_harness import ROOT, run, until
from quorate_harness.boot import UNITS, boot_command
from quorate_harness.engines import Engine
from quorate_harness.namespaces import enter_command, hidden
from volume_case import BINARY, Case
from volume_site import CONNECTION_ERRORS, FILE_SERVER, HTTP, INGRESS, NAME, PORT, Lan, Site

# Appends the body of a request to a file, without an fsync, and answers with the file's owner and contents.
SCRIPT = """#!/bin/sh
cd "$QUORATE_VOLUME_DATA"
head -c "${CONTENT_LENGTH:-0}" >> log
printf 'Content-Type: text/plain\\r\\n\\r\\n'
echo "$PWD $(stat -c %u:%g .) $(cat log)"
"""
SERVER = ["sh", "-c", f"echo started; trap exit TERM; httpd -f -p {PORT} -h /www & wait"]


class EngineSite(Site):
    """Each machine has an engine of its own, and the application is a container of the image `shop:1`."""

    def __init__(self, lan: Lan, engine: str) -> None:
        self.engines = {machine: Engine(engine, lan.home / f"engine-{machine}") for machine in lan.machines}
        super().__init__(lan, BINARY)

    def client(self, machine: int) -> list[str]:
        return self.engines[machine].client

    def start(self, machine: int) -> None:
        with self.lan.inside(machine):
            self.engines[machine].start()
        super().start(machine)

    def command(self, machine: int) -> list[str | Path]:
        return ["env", f"DOCKER_HOST={self.engines[machine].url}", *super().command(machine)]

    def workload(self, words: str) -> str:
        return f'image = "shop:1"\nargs = {words}'


class Docker(Case):
    ENGINE = "docker"
    PROGRAMS: Sequence[str] = ("dockerd", "docker")
    site: EngineSite

    def new_site(self) -> Site:
        if missing := [it for it in (*self.PROGRAMS, "runc", "busybox", "curl") if not shutil.which(it)]:
            self.skipTest(f"needs {', '.join(missing)}")
        # Engines keep their state there.
        for directory in ("/run", "/dev/shm"):
            self.enterContext(hidden(directory))
        return EngineSite(self.lan, self.ENGINE)

    def build_image(self, *changes: str) -> None:
        root = self.home / "image"
        for directory in ("bin", "etc", "www/cgi-bin"):
            (root / directory).mkdir(parents=True)
        shutil.copy(str(shutil.which("busybox")), root / "bin")
        for name in ("sh", "httpd", "head", "stat", "cat"):
            (root / "bin" / name).symlink_to("busybox")
        (root / "etc/passwd").write_text("root:x:0:0::/:/bin/sh\nshop:x:1234:1235::/:/bin/sh\n")
        (root / "www/cgi-bin/log").write_text(SCRIPT)
        (root / "www/cgi-bin/log").chmod(0o755)
        run("tar", "--create", "--file", self.home / "image.tar", "--directory", root, ".")
        for machine in self.lan.machines:
            options = [f"--change={it}" for it in changes]
            run(*self.site.client(machine), "import", *options, self.home / "image.tar", "shop:1")

    def append(self, machine: int, text: str) -> str:
        until("it answers", lambda: self.site.ask(machine, "GET", "/cgi-bin/log"), tolerate=CONNECTION_ERRORS)
        return self.site.ask(machine, "POST", "/cgi-bin/log", text.encode()).decode().strip()

    def assert_fails_over(self, lines: Sequence[str], place_and_owner: str) -> None:
        self.site.apply(SERVER, ['ttl = "5s"', HTTP, *lines])
        primary = self.site.settled()
        self.assertEqual(self.append(primary, "a"), f"{place_and_owner} a")
        self.site.kill(primary)
        successor = self.site.await_takeover(primary)
        self.assertEqual(self.append(successor, "b"), f"{place_and_owner} ab")
        self.site.start(primary)
        self.await_clean(primary)
        self.site.settled()
        self.site.run(primary, "app", "move", NAME, self.site.ids[primary])
        until("it has moved", lambda: self.site.settled() == primary)
        self.assertEqual(self.append(primary, "c"), f"{place_and_owner} abc")
        self.site.stop_program()
        for machine in self.lan.machines:
            self.await_clean(machine)
            self.assertEqual(run(*self.site.client(machine), "ps", "--quiet"), "")

    def test_a_container_of_root_fails_over(self) -> None:
        self.build_image()
        self.assert_fails_over(['volume.data.path = "/var/lib/shop"'], "/var/lib/shop 0:0")

    def test_the_named_user_of_an_image_owns_its_volume(self) -> None:
        self.build_image("USER shop")
        self.assert_fails_over(['volume.data.path = "/var/lib/shop"'], "/var/lib/shop 1234:1235")

    def test_a_relative_path_is_where_mounts_says(self) -> None:
        self.build_image("USER shop")
        lines = ['user = "70:71"', 'volume.data.path = "data"', 'mounts = ["data:/srv"]']
        self.assert_fails_over(lines, "/srv 70:71")


class Podman(Docker):
    ENGINE = "podman"
    PROGRAMS = ("podman",)


# A booted machine starts with neither these devices nor a writable /sys.
DEVICES = """#!/bin/sh -e
mount -o remount,rw /sys
[ -e /dev/fuse ] || mknod /dev/fuse c 10 229
[ -e /dev/loop-control ] || mknod /dev/loop-control c 10 237
for number in $(seq 0 63); do [ -e /dev/loop$number ] || mknod /dev/loop$number b 7 $number; done
"""
SHOP_UNIT = f"""[Service]
User=nobody
ExecStart=/usr/bin/python3 /test/program.py {PORT}
PrivateTmp=yes
ProtectSystem=full
"""


class BootedSite(Site):
    """Each machine boots systemd, and has the packaged unit with the changes from the guide."""

    def __init__(self, lan: Lan) -> None:
        super().__init__(lan, BINARY)

    def command(self, machine: int) -> list[str | Path]:
        self.data(machine).mkdir(exist_ok=True)
        unit = (ROOT / "runtime-tokio/packaging/quorate.service").read_text()
        unit = re.sub(r"(?ms)^(User|Group)=.*?\n|^AmbientCapabilities=.*^UMask=.*?\n", "", unit)
        arguments = " ".join(["up", "--apps", f"--listen=10.77.0.{machine}:4470", *INGRESS])
        files = {
            f"{UNITS}/quorate.service": unit,
            f"{UNITS}/quorate.service.d/devices.conf": "[Service]\nExecStartPre=sh -e /test/devices\n",
            f"{UNITS}/shop.service": SHOP_UNIT,
            "test/devices": DEVICES,
            # `PrivateTmp` would hide a checkout in /var/tmp.
            "test/program.py": Path(FILE_SERVER[1]).read_text(),
            "etc/quorate/quorate.toml": "",
            "etc/quorate/quorate.env": f"QUORATE_ARGS={arguments}\n",
        }
        return boot_command(
            self.lan, machine, files, {"var/lib/quorate": self.data(machine), "usr/bin/quorate": BINARY}
        )

    def execute(self, machine: int, *words: str) -> str:
        return run(*enter_command(self.node_process(machine)), *words)

    def workload(self, words: str) -> str:
        return 'unit = "shop.service"'


class Systemd(Case):
    site: BootedSite

    def new_site(self) -> Site:
        if not Path("/lib/systemd/systemd").exists():
            self.skipTest("needs systemd")
        return BootedSite(self.lan)

    def test_a_unit_with_its_own_user_fails_over(self) -> None:
        self.site.apply([], ['ttl = "5s"', HTTP, 'volume.data.path = "/srv/shop"'])
        primary = self.site.settled()
        self.put(primary, "first")
        self.site.kill(primary)
        successor = self.site.await_takeover(primary)
        self.assert_intact(successor)
        self.site.start(primary)
        self.site.settled()
        self.put(successor, "second")
        self.site.execute(successor, "systemctl", "stop", "quorate")
        self.assertNotRegex(self.site.execute(successor, "cat", "/proc/self/mountinfo"), "/dev/loop|fuse.quorate")
        self.assert_intact(self.site.await_takeover(successor))
