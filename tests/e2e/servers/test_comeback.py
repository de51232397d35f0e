"""A server and the laptop are lost, and `setup --restore` brings a stack with a built image back from the bucket."""

import json
import shutil
import sys
from http.server import ThreadingHTTPServer

from quorate_harness import ROOT, require, until
from servers_case import ServersCase, prepare
from servers_site import CLIENT, ip_of

sys.path.append(str(ROOT / "tests/e2e/backup"))

from memory_s3 import MemoryS3

LOCATION = "s3://bucket/prod"
HOST = "site.example.test"
DOCKERFILE = 'FROM scratch\nCOPY busybox /bin/busybox\nRUN ["/bin/busybox", "--install", "-s", "/bin"]\n'
COMPOSE = """services:
  web:
    build: .
    command: sh -c 'trap exit TERM; httpd -f -p 80 -h /data & wait'
    environment: {GREETING: "${GREETING}"}
    expose: [80]
    volumes: [data:/data]
volumes: {data: }
"""


def setUpModule() -> None:
    prepare()


class LanS3(MemoryS3):
    """It listens on the laptop's address in the test's network."""

    def server_bind(self) -> None:
        self.server_address = (ip_of(CLIENT), 0)
        ThreadingHTTPServer.server_bind(self)


class Comeback(ServersCase):
    def test_one_command_brings_a_site_back(self) -> None:
        servers = self.start(3, created=1)
        s3 = self.enterContext(LanS3())
        self.addCleanup(s3.shutdown)
        endpoint = f"http://{ip_of(CLIENT)}:{s3.server_port}"
        servers.env.update(AWS_ACCESS_KEY_ID="id", AWS_SECRET_ACCESS_KEY="secret", AWS_ENDPOINT_URL=endpoint)

        project = servers.laptop / "site"
        project.mkdir()
        shutil.copy(require("busybox", "busybox-static"), project)
        for name, text in {"compose.yaml": COMPOSE, "Dockerfile": DOCKERFILE, ".env": "GREETING=hello\n"}.items():
            (project / name).write_text(text)
        self.quorate("setup", "root@s1")
        self.quorate("deploy", "--host", HOST, cwd=project)
        self.quorate("app", "exec", "site", "--", "sh", "-c", "echo orders >/data/note; sync")
        enabled = servers.attempt("quorate", "--json", "backup", "enable", LOCATION)
        servers.env["QUORATE_BACKUP_PASSPHRASE"] = json.loads(enabled.stdout.splitlines()[-1])["recovery_key"]
        until("all is backed up", lambda: s3.names("prod/apps/site/backups/") and s3.names("prod/cluster/backups/"))

        servers.power_off(1)
        for folder in (project, servers.laptop / ".config", servers.laptop / ".local", servers.laptop / ".cache"):
            shutil.rmtree(folder, ignore_errors=True)
        servers.create(2)
        servers.create(3)
        said = self.quorate("setup", "root@s2", "root@s3", "--restore", LOCATION)
        self.assertRegex(said, "site  data up to .*, started")
        self.assertIn(f"point {HOST} at {ip_of(2)}, {ip_of(3)}", said)

        def read() -> str:
            return servers.attempt(
                "quorate", "app", "exec", "site", "--", "sh", "-c", "echo $GREETING; cat /data/note"
            ).stdout

        self.assertEqual(until("the site runs", read, 300, interval_s=2), "hello\norders\n")
        self.assertIn("already been restored", self.quorate("setup", "root@s2", "root@s3", "--restore", LOCATION))
