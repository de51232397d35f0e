"""`quorate setup`, the second day, and commands from a laptop, with a real `sshd` and systemd.

QUORATE=BINARY PYTHONPATH=tests/harness python3 -m unittest discover -s tests/e2e/servers
"""

import itertools
import os
import random
import re
import shlex
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from quorate_harness import BACKUP_KEY, ROOT, TARGET, until
from quorate_harness.proxy import Proxy
from servers_case import BINARY, ERRORS, ServersCase, prepare
from servers_site import CLIENT, ip_of

sys.path.append(str(ROOT / "tests/e2e/stacks"))

from stack_images import build
from stack_programs import Gitea
from stack_site import HOST, write_busybox_image

SITE = """services:
  web:
    build: .
    command: sh -c 'trap exit TERM; echo serving; httpd -f -p 80 -h /data & wait'
    expose: [80]
    volumes: [data:/data]
volumes: {data: }
"""
# These need no node, so they ignore a context.
WITHOUT_NODE = (
    *("app init", "backup delete", "backup list", "backup verify", "completions", "context", "demo"),
    *("etcd", "proof verify", "rollout keys", "rollout verify", "server", "setup", "sim"),
)


def examples() -> Iterator[tuple[str, list[str]]]:
    """Yields each command that has no subcommands, with the arguments of its first example."""
    text = (ROOT / "runtime-tokio/cli/src/cli/help/examples.txt").read_text().replace("\\\n", " ")
    sections = dict(re.findall(r"^\[(.+)\]\n((?:.+\n)*)", text, re.MULTILINE))
    for command, lines in sections.items():
        found = re.search(rf"\bquorate (?:--\S+ \S+ |--json )*({command}\b[^|<>&\n]*)", lines)
        if not any(it.startswith(f"{command} ") for it in sections):
            assert found, command
            words = shlex.split(found[1].removesuffix(")").removesuffix(')"'), comments=True)
            # An absolute path would be one of this machine.
            yield command, [it.lstrip("/") for it in words]


def large_contents() -> bytes:
    source = random.Random(1)
    return b"".join(source.randbytes(10**6) for _ in range(int(os.environ.get("IMAGE_MB", "50"))))


def setUpModule() -> None:
    prepare()


class FromALaptop(ServersCase):
    @contextmanager
    def load(self, gitea: Gitea, acknowledged: set[int]) -> Iterator[None]:
        is_over = threading.Event()

        def write() -> None:
            for number in itertools.takewhile(lambda _: not is_over.wait(0.5), itertools.count(1)):
                with suppress(*ERRORS):
                    gitea.write(number)
                    acknowledged.add(number)

        writer = threading.Thread(target=write)
        writer.start()
        try:
            yield
        finally:
            is_over.set()
            writer.join()

    def test_three_servers_from_setup_to_the_second_day(self) -> None:
        servers = self.start(4, 4)
        servers.start_laptop_engine()
        for archive in build("gitea", TARGET / "stack-images"):
            servers.must("docker", "load", "--input", archive)
        project = servers.project(Gitea.directory)
        gitea = Gitea(self.request)
        began = time.monotonic()
        self.quorate("setup", "root@s1", "root@s2", "root@s3")
        self.assertIn("cluster: default", self.quorate("deploy", "--host", HOST, cwd=project))
        gitea.prepare()
        print(f"from three fresh servers to HTTPS: {time.monotonic() - began:.0f} s", flush=True)
        self.assertIn("has 3 servers", self.quorate("setup", "root@s1", "root@s2", "root@s3"))
        self.assertRegex(self.quorate("audit"), r"grace@\S+ .*deploy")
        acknowledged: set[int] = set()
        self.entry = 2
        with self.load(gitea, acknowledged):
            for machine in (1, 2, 3):
                servers.reboot(machine)
                self.settle("gitea", 2)
            servers.power_off(1)
            self.assertIn("gitea", self.quorate("status"))
            until("status advises a replacement", lambda: "`quorate server replace" in self.quorate("status"))
            self.assertIn("--yes", self.refusal("server", "replace", "s1", "ada@s4"))
            self.quorate("server", "replace", "s1", "ada@s4", "--yes")
            self.settle("gitea", 2)
            newer = Path(shutil.copy(BINARY, servers.laptop / "newer"))
            with newer.open("ab") as file:
                file.write(b"another build")
            self.quorate("server", "upgrade", "--binary", newer)
            self.settle("gitea", 2)
        for machine in (2, 3, 4):
            self.assertEqual(servers.on(machine, "tail -c 13 /usr/local/bin/quorate"), "another build")
        self.assertGreater(len(acknowledged), 20)
        gitea.verify(acknowledged)
        self.assertEqual([it["state"] for it in self.document("status")["health"]["nodes"]], ["up"] * 3 + ["removed"])

    def test_one_server_grows_and_files_stay_on_the_laptop(self) -> None:
        servers = self.start(3, 3)
        servers.start_laptop_engine()
        servers.must("docker", "load", "--input", write_busybox_image(servers.laptop / "base.tar", ["base:1"], {}, {}))
        project = servers.laptop / "it's a site" / "site"
        project.mkdir(parents=True)
        (project / "compose.yaml").write_text(SITE)
        (project / "Dockerfile").write_text("FROM base:1\nCOPY large /large\n")
        large = large_contents()
        (project / "large").write_bytes(large)
        self.assertIn("nothing survives its loss", self.quorate("setup", "ada@s1"))
        self.quorate("deploy", "--host", HOST, cwd=project)
        servers.must("quorate", "app", "exec", "site", "--", "sh", "-c", "cat >/data/note && sync", text="first")
        self.assertIn("first", self.quorate("exec", "--", "cat", "/data/note", cwd=project))
        (project / "large").write_bytes(large[:1000] + b"one more line\n" + large[1000:])
        before = servers.lan.bytes_over_cable(CLIENT)
        self.quorate("deploy", cwd=project)
        sent = servers.lan.bytes_over_cable(CLIENT) - before
        print(f"a change of one line in an image of {len(large):,} bytes: {sent:,} bytes", flush=True)
        self.assertLess(sent, 10**7)

        self.quorate("setup", "ada@s2", "ada@s3")
        self.settle("site", 2)
        self.assertRegex(self.quorate("app", "status", "site"), "volume data: .*each fsync needs 2 replicas")
        for index, which in enumerate([("--volume", "data", "--path", "note"), ("--path", "/data/note")]):
            self.quorate("app", "volume", "export", "site", *which, "--to", f"note-{index}", cwd=project.parent)
            self.assertEqual((project.parent / f"note-{index}").read_text(), "first")
        self.assertIn("nothing to deploy", self.quorate("deploy", cwd=project))
        self.quorate("backup", "create", *BACKUP_KEY, "site.backup", cwd=project.parent)
        self.quorate("app", "export", "site", "out", cwd=project.parent)
        self.assertEqual((project.parent / "out/volumes/data/note").read_text(), "first")
        (project.parent / "out/volumes/data/note").write_text("second")
        self.quorate("app", "stop", "site")
        self.quorate("app", "volume", "import", "site", "--from", project.parent / "out", "--overwrite")
        self.quorate("app", "start", "site")
        until("the import is served", lambda: self.request("GET", "/note", None, {})[1] == b"second", tolerate=ERRORS)
        self.quorate("backup", "restore", *BACKUP_KEY, project.parent / "site.backup", "--app", "site", "--yes")
        until("the backup is served", lambda: self.request("GET", "/note", None, {})[1] == b"first", tolerate=ERRORS)
        self.check_other_commands()
        self.settle("site", 2)
        self.assertIn("no longer in the cluster", self.quorate("server", "remove", "s1", "--yes"))
        self.entry = 2
        self.assertEqual(self.request("GET", "/note", None, {}), (200, b"first"))
        for machine in (2, 3):
            self.assertEqual(
                servers.on(machine, "find /var/tmp /var/lib/quorate -maxdepth 1 -name 'quorate-transfer*'"), ""
            )

    def check_other_commands(self) -> None:
        servers = self.servers
        self.quorate("store", "create", "notes")
        self.quorate("--store", "notes", "put", "a", "b")
        self.assertEqual(servers.attempt("quorate", "--store", "notes", "get", "a").stdout.strip(), "b")
        self.assertIn("no such store", self.refusal("--store", "missing", "get", "a"))
        self.quorate("lock", "job", "--", BINARY, "reg", "put", "done", "yes")
        self.assertIn("--server", self.refusal("key", "rotate"))
        self.assertIn("run it on the server", self.refusal("config", "show"))
        self.assertEqual(self.quorate("--server", "s2", "id"), servers.on(2, "quorate --data /var/lib/quorate id"))
        console = subprocess.Popen([BINARY, "console", "--no-browser"], env=servers.env, stdout=subprocess.PIPE)
        self.addCleanup(console.communicate)
        self.addCleanup(console.kill)
        assert console.stdout
        url = console.stdout.readline().decode().strip()
        browser = ["chromium", "--headless", "--no-sandbox", "--disable-gpu", "--disable-background-networking"]
        self.assertIn("#/apps/site", servers.must(*browser, "--virtual-time-budget=2000", "--dump-dom", url))

    def test_problems_are_reported_together_and_change_nothing(self) -> None:
        servers = self.start(4, 3)
        self.quorate("setup", "--context", "other", "root@s3")
        servers.on(1, "iptables -A INPUT -p tcp --dport 4470 -j REJECT")
        servers.on(2, "rm /dev/fuse; systemd-run --quiet busybox httpd -f -p 80")
        said = self.refusal("setup", "--context", "new", "root@s1", "root@s2", "root@s4")
        for problem in ["s1: the other servers cannot reach it", "s2: it has no /dev/fuse", "has port 80", "root@s4: "]:
            self.assertIn(problem, said)
        self.assertIn("another cluster", self.refusal("setup", "--context", "new", "root@s1", "root@s3"))
        header = bytearray(BINARY.read_bytes()[:64])
        header[18] ^= 62 ^ 183
        (servers.laptop / "foreign").write_bytes(header)
        self.assertIn("or `--binary`", self.refusal("setup", "--context", "new", "root@s1", "--binary", "foreign"))
        self.assertIn("not an SSH destination", self.refusal("setup", "--", "-oProxyCommand=false"))
        servers.on(1, "useradd --password '*' bob")
        self.assertIn("`sudo` without a password", self.refusal("setup", "--context", "new", "bob@s1"))
        leftovers = "find /usr/local/bin /var/lib -maxdepth 1 -name '*quorate*'"
        until("nothing is left", lambda: not any(servers.on(it, leftovers) for it in (1, 2)))
        self.assertEqual(re.findall(r"\w+ +root@s3", self.quorate("context", "list")), ["other            root@s3"])
        (servers.laptop / "known_hosts").write_text("")
        self.assertIn("host key is unknown", self.refusal("setup", "--context", "new", "ada@s2"))

    def test_a_slow_or_broken_link(self) -> None:
        servers = self.start(1, 1)
        self.quorate("setup", "root@s1")
        (servers.laptop / "site").mkdir()
        large = large_contents()
        (servers.laptop / "site/large").write_bytes(large)
        (servers.laptop / "site.toml").write_text('name = "site"\nartifact = "site"\nrun = ["/bin/sleep", "9999"]')
        before = servers.lan.bytes_over_cable(CLIENT)
        deploy = subprocess.Popen([BINARY, "deploy"], cwd=servers.laptop, env=servers.env, stderr=subprocess.PIPE)
        until("it is uploading", lambda: servers.lan.bytes_over_cable(CLIENT) > before + 10**7, interval_s=0.01)
        servers.on(1, "pkill -KILL -f 'sshd: roo[t]'")
        self.assertIn(b"nothing was changed", deploy.communicate()[1])
        self.quorate("deploy")
        (servers.laptop / "site/large").write_bytes(large[:1000] + b"one more line\n" + large[1000:])
        before = servers.lan.bytes_over_cable(CLIENT)
        self.quorate("deploy")
        sent = servers.lan.bytes_over_cable(CLIENT) - before
        print(f"a change of one line in an artifact of {len(large):,} bytes: {sent:,} bytes", flush=True)
        self.assertLess(sent, 10**7)
        proxy = Proxy()
        proxy.one_way_s = 0.05
        with (servers.laptop / "ssh_config").open("a") as settings:
            settings.write(
                f"Host far\nHostName 127.0.0.1\nPort {proxy.forward(22, ip_of(1))}\nHostKeyAlias {ip_of(1)}\n"
            )
        for connection in ("a new", "a shared"):
            began = time.monotonic()
            self.assertIn("site", self.quorate("--server", "root@far", "status"))
            print(f"`status` at 100 ms over {connection} connection: {time.monotonic() - began:.2f} s", flush=True)

    def test_every_command_runs_on_the_server_or_says_why_not(self) -> None:
        servers = self.start(1, 1)
        self.quorate("setup", "root@s1")
        logins = servers.laptop / "logins"
        last = ("cluster dissolve", "cluster recover", "key revoke", "remove")
        for command, arguments in sorted(examples(), key=lambda it: it[0] in last):
            if not command.startswith(WITHOUT_NODE):
                logins.unlink(missing_ok=True)
                done = servers.attempt("timeout", "3", BINARY, "--context", "default", *arguments)
                with self.subTest(command):
                    self.assertTrue(logins.exists() or re.search("on (the|a) server", done.stderr), done.stderr)
                    # The link's directory is no data directory, and no message may take it for one.
                    self.assertNotRegex(done.stderr, r"panicked|/tmp/quorate-\w+")
        self.assertFalse((servers.laptop / ".local/share/quorate").exists())
