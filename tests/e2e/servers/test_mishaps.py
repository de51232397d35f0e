"""Servers and laptops that differ from the usual ones, and commands that are interrupted."""

import hashlib
import os
import shutil
import subprocess
import tarfile
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from quorate_harness import ROOT, require, run, until
from quorate_harness.terminal import Terminal
from servers_case import BINARY, ERRORS, ServersCase, prepare
from servers_site import UNITS
from stack_site import HOST

DOCKERFILE = """FROM scratch
COPY busybox /bin/busybox
RUN ["/bin/busybox", "--install", "/bin"]
COPY page /www/page
VOLUME /data
ENV PORT 8080
EXPOSE $PORT
CMD trap exit TERM; echo "$GREETING" >/www/greeting; httpd -p 8080 -h /www; while sleep 1; do hostname; done
"""
NOTES = """name = "notes"
run = ["/bin/sh", "-c", "while sleep 0.2; do hostname; done"]
volume.data = { path = "/srv/notes" }
"""
WRITE = "cd /srv/notes; echo >b; sync b; cat a"


def setUpModule() -> None:
    prepare()


class Mishaps(ServersCase):
    def interrupt(self, after: bytes, *words: str | Path) -> None:
        with Terminal([BINARY, *words], self.servers.env) as terminal:
            terminal.expect(after)
            terminal.type(b"\x03")
            self.assertNotEqual(terminal.process.wait(), 0)

    def write_release(self, binary: Path) -> Path:
        release = self.servers.laptop / "release"
        release.mkdir()
        name = f"quorate-9.0.0-{'amd64' if os.uname().machine == 'x86_64' else 'arm64'}.tar.gz"
        with tarfile.open(release / name, "w:gz", compresslevel=1) as archive:
            archive.add(binary, "quorate-9.0.0/quorate")
        digest = hashlib.sha256((release / name).read_bytes()).hexdigest()
        (release / "SHA256SUMS").write_text(f"{digest}  {name}\n")
        return release

    def sign(self, release: Path, publisher: str) -> Path:
        """Signs the checksums with a new key, and returns the file with its public part."""
        home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        gpg = [require("gpg", "gnupg"), "--homedir", home, "--batch", "--yes", "--armor", "--passphrase", ""]
        run(*gpg, "--quick-generate-key", publisher, "rsa2048", "sign", "never")
        run(*gpg, "--detach-sign", release / "SHA256SUMS")
        key = self.servers.laptop / f"{publisher}.asc"
        key.write_text(run(*gpg, "--export"))
        run("gpgconf", "--homedir", home, "--kill", "gpg-agent")
        return key

    def test_a_dockerfile_from_a_laptop_without_an_engine(self) -> None:
        servers = self.start(1, 1)
        release = self.write_release(BINARY)
        sums = (release / "SHA256SUMS").read_text()
        (release / "SHA256SUMS").write_text("0" * 64 + sums[64:])
        setup: list[str | Path] = ["setup", "root@s1", "--release", release]
        first = self.sign(release, "first")
        self.assertIn("--release-key", self.refusal(*setup))
        self.assertIn("does not match its checksum", self.refusal(*setup, "--release-key", first))
        (release / "SHA256SUMS").write_text(sums)
        self.assertIn("no valid signature", self.refusal(*setup, "--release-key", first))
        second = self.sign(release, "second")
        self.assertIn("no valid signature", self.refusal(*setup, "--release-key", first))
        self.quorate(*setup, "--release-key", second)
        project = servers.laptop / "a $ite" / "site"
        project.mkdir(parents=True)
        (project / "Dockerfile").write_text(DOCKERFILE)
        (project / "production.env").write_text("GREETING=he$$llo #1\n")
        shutil.copy(require("busybox", "busybox-static"), project)
        options = ["--host", HOST, "--env-file", "production.env"]
        for version in ("first", "second"):
            (project / "page").write_text(version)
            self.assertIn("building the images on root@s1", self.quorate("deploy", *options, cwd=project))
            until("it serves", lambda: self.request("GET", "/page", None, {})[0] == 200, tolerate=ERRORS)
            self.assertEqual(self.request("GET", "/page", None, {}), (200, version.encode()))
            self.assertEqual(self.request("GET", "/greeting", None, {}), (200, b"he$$llo #1\n"))
            self.quorate("app", "exec", "site", "--", "sh", "-c", "cat /www/page >>/data/all")
            options = []
        self.assertEqual(self.quorate("--json", "app", "exec", "site", "--", "cat", "/data/all"), "firstsecond")
        with Terminal([BINARY, "app", "exec", "site"], servers.env) as terminal:
            terminal.check_shell()

        # Both projects' images have the name `site-web`.
        other = Path(shutil.copytree(project, servers.laptop / "other/site"))
        (other / "page").write_text("other")
        with ThreadPoolExecutor() as pool:
            list(
                pool.map(lambda it: self.quorate("deploy", "--name", it[0], cwd=it[1]), [("a", project), ("b", other)])
            )
        pages = [self.quorate("--json", "app", "exec", it, "--", "cat", "/www/page") for it in "ab"]
        self.assertEqual(pages, ["second", "other"])

    def test_the_members_are_taken_from_the_cluster(self) -> None:
        servers = self.start(4, 4)
        self.assertIn("same machine", self.refusal("setup", "root@s1", "ada@s1"))
        self.quorate("setup", "root@s4")
        (servers.laptop / "notes.toml").write_text(NOTES)
        self.quorate("deploy")
        self.quorate("app", "exec", "notes", "--", "sh", "-c", "echo kept >/srv/notes/a; sync /srv/notes/a")
        self.assertIn("has one server", self.quorate("server", "replace", "s4", "root@s1", "--yes"))
        self.quorate("setup", "root@s2", "root@s3")
        self.settle("notes", 2)
        self.assertIn("--context", self.refusal("--server", "s1", "server", "upgrade"))
        self.assertIn("has 3 servers", self.quorate("setup", "--context", "part", "root@s1"))
        self.assertIn("no server of the context has", self.refusal("server", "upgrade", "--context", "part"))
        self.assertIn("a member already", self.refusal("server", "replace", "s1", "root@s2", "--yes"))
        self.assertIn("has 3 servers", self.quorate("server", "replace", "s1", "root@s1", "--yes"))
        self.settle("notes", 2)

        self.quorate("context", "add", "added", "root@s1", "root@s2", "root@s3")
        servers.power_off(2)
        until("it is missed", lambda: self.document("status")["health"]["quorum"]["up"] == 2)
        self.assertIn("no quorum", self.refusal("server", "remove", "s3", "--yes"))
        self.quorate("server", "remove", "--context", "added", "s2", "--yes")
        servers.boot(2)
        self.assertIn("has 3 servers", self.quorate("setup", "root@s2"))
        self.settle("notes", 2)
        self.quorate("server", "remove", "s1", "--yes")
        self.assertIn("copies = 1", self.quorate("server", "remove", "s3", "--yes"))
        self.settle("notes", 0)
        self.assertEqual(self.quorate("--json", "app", "exec", "notes", "--", "sh", "-c", WRITE), "kept\n")

    def test_a_founder_without_its_disk_founds_nothing(self) -> None:
        servers = self.start(2, 2)
        self.quorate("setup", "root@s1")
        self.quorate("setup", "--context", "other", "root@s2")
        self.quorate("reg", "put", "which", "first")
        self.quorate("--context", "other", "reg", "put", "which", "second")
        with (servers.laptop / "ssh_config").open("a") as settings:
            for machine in (1, 2):
                settings.write(
                    f"Host inner{machine}\nHostName 127.0.0.1\nHostKeyAlias 10.77.0.1\nProxyJump root@s{machine}\n"
                )
        answers = [
            servers.attempt("quorate", "--server", f"root@inner{it}", "reg", "get", "which").stdout for it in (1, 2)
        ]
        self.assertEqual(answers, ["first", "second"])
        servers.on(1, "systemctl stop quorate-apps; mv /var/lib/quorate /root/disk; systemctl start quorate-apps")
        self.assertIn("another node than the context knows", self.refusal("reg", "put", "a", "b"))
        self.assertIn(
            "has not finished joining", servers.on(1, "sleep 5; ! quorate --data /var/lib/quorate cluster status 2>&1")
        )
        servers.on(1, "systemctl stop quorate-apps; rm -r /var/lib/quorate; mv /root/disk /var/lib/quorate")
        servers.on(1, "systemctl start quorate-apps")
        self.assertIn("first", self.quorate("reg", "get", "which"))

    def test_interrupted_commands_continue_and_a_log_outlasts_its_server(self) -> None:
        servers = self.start(3, 3)
        self.interrupt(b"uploading", "setup", "root@s1")
        self.quorate("setup", "root@s1")
        (servers.laptop / "notes.toml").write_text(NOTES)
        self.quorate("deploy")
        self.quorate("app", "exec", "notes", "--", "sh", "-c", "echo kept >/srv/notes/a; sync /srv/notes/a")
        self.interrupt(b"root@s2: it has joined", "setup", "root@s2", "root@s3")
        self.assertIn("has 3 servers", self.quorate("setup", "root@s2", "root@s3"))
        self.settle("notes", 2)
        self.assertIn("each fsync needs 2 replicas", self.quorate("app", "status", "notes"))

        newer = Path(shutil.copy(BINARY, servers.laptop / "newer"))
        with newer.open("ab") as file:
            file.write(b"another build")
        cordoned = self.document("--server", "s3", "id")["node"]
        self.quorate("node", "cordon", cordoned)
        self.interrupt(b"root@s2: moving its applications away", "server", "upgrade", "--binary", newer)
        self.quorate("server", "upgrade", "--binary", newer)
        for machine in (1, 2, 3):
            self.assertEqual(servers.on(machine, "tail -c 13 /proc/$(pgrep -of 'quorate up')/exe"), "another build")
        nodes = self.document("status")["health"]["nodes"]
        self.assertEqual([it["node"] for it in nodes if it.get("restriction")], [cordoned])
        self.quorate("node", "uncordon", cordoned)
        if previous := os.environ.get("QUORATE_PREVIOUS"):
            self.assertIn("cannot be downgraded", self.refusal("server", "upgrade", "--binary", previous))

        primary = int(self.quorate("--json", "app", "exec", "notes", "--", "hostname").strip("s\n"))
        others = [it for it in (1, 2, 3) if it != primary]
        env = servers.env | {"QUORATE_SERVER": ",".join(f"root@s{it}" for it in (primary, *others))}
        follow = subprocess.Popen([BINARY, "app", "logs", "notes", "--follow"], env=env, stdout=subprocess.PIPE)
        self.addCleanup(follow.communicate)
        self.addCleanup(follow.kill)
        assert follow.stdout
        lines = (it.decode().strip() for it in follow.stdout)
        self.assertIn(f"s{primary}", lines)
        servers.power_off(primary)
        self.assertTrue(any(it in (f"s{other}" for other in others) for it in lines))
        self.assertEqual(self.quorate("--json", "app", "exec", "notes", "--", "cat", "/srv/notes/a"), "kept\n")

    def test_a_new_host_key_is_confirmed_and_packages_are_offered(self) -> None:
        servers = self.start(1, 1)
        (servers.laptop / "known_hosts").write_text("")
        # The server cannot reach a repository, so its package manager only restores what is hidden here.
        servers.on(1, "mv /usr/sbin/dockerd /root; rm -f /usr/bin/podman")
        servers.on(1, "echo '[ $1 = update ] || mv /root/dockerd /usr/sbin' >/usr/bin/apt-get")
        self.assertIn("host key is unknown", self.refusal("setup", "root@s1"))
        with Terminal([BINARY, "setup", "root@s1"], servers.env) as terminal:
            terminal.expect(b"fingerprint")
            terminal.type(b"yes\n")
            terminal.expect(b"lacks a container engine")
            terminal.type(b"yes\n")
            terminal.expect(b"has one server")

    def test_the_strict_unit_and_the_last_release(self) -> None:
        servers = self.start(1, 1)
        unit = (ROOT / "runtime-tokio/packaging/quorate.service").read_text()
        settings = "apps = true\n"
        servers.on(1, f"useradd --system quorate; printf '{settings}' >/etc/quorate/quorate.toml")
        staged = servers.laptop / "staged"

        def install(contents: bytes) -> None:
            staged.write_bytes(contents)
            servers.must("sh", "-c", "ssh root@s1 'rm -f /usr/bin/quorate; cat >/usr/bin/quorate' <staged")
            servers.must("ssh", "root@s1", f"cat >/{UNITS}/quorate.service", text=unit)
            servers.on(1, "chmod 755 /usr/bin/quorate; systemctl daemon-reload; systemctl restart quorate")

        previous = os.environ.get("QUORATE_PREVIOUS")
        install(Path(previous or BINARY).read_bytes())
        self.quorate("context", "add", "old", "root@s1")
        self.quorate("context", "use", "old")
        self.quorate("cluster", "init")
        (servers.laptop / "site").mkdir()
        (servers.laptop / "site/page").write_text("here")
        (servers.laptop / "site.toml").write_text('name = "site"\nartifact = "site"\nrun = ["/bin/sleep", "9999"]')
        self.quorate("app", "apply", "site.toml")
        with Terminal([BINARY, "app", "exec", "site", "--", "cat", "page"], servers.env) as terminal:
            terminal.expect(b"here")
        install(BINARY.read_bytes())
        self.settle("site", 0)
        (servers.laptop / "js.toml").write_text(f'name = "js"\nrun = ["{require("node", "nodejs")}", "-e", "1"]')
        self.assertIn("the sandbox of quorate.service", self.refusal("deploy", "js.toml"))
        if not previous:
            self.skipTest("the last release was not tried, because QUORATE_PREVIOUS is not its binary")
