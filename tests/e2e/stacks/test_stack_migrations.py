"""A stack's failed release command is undone, unless a service may have had clients meanwhile."""

import json
import os
import unittest
from pathlib import Path

from stack_site import StackSite, lan, prepare, request, write_busybox_image

BINARY = Path(os.environ["QUORATE"]).resolve()
ENGINE = os.environ.get("ENGINE", "docker")
SERVER = "trap exit TERM; [ -e /data/index.html ] || echo first > /data/index.html; httpd -f -p 80 -h /data & wait"
IDLE = ["sh", "-c", "trap exit TERM; sleep 9999 & wait"]
# The worker's heartbeat shows whether it runs beside the command.
WORKER = ["sh", "-c", "trap exit TERM; while :; do touch /data/beat; sleep .1; done"]
MIGRATION = "rm /data/beat; echo broken > /data/index.html; sleep 1; [ -e /data/beat ] && exit 9; exit 3"


def setUpModule() -> None:
    prepare()


class Migrations(unittest.TestCase):
    def setUp(self) -> None:
        machines = self.enterContext(lan(f"migrations-{self._testMethodName[5:30]}"))
        self.site = StackSite(machines, BINARY, ENGINE)
        self.addCleanup(self.site.close)
        for name, command in [("wiki", ["sh", "-c", SERVER]), ("cache", IDLE)]:
            image = write_busybox_image(machines.home / "image.tar", [f"localhost/{name}:1"], {"Cmd": command}, {})
            self.site.load_image(1, image)

    def fail_to_migrate(self, cache: dict[str, object]) -> str:
        own = {"image": "localhost/wiki:1", "volumes": ["pages:/data"]}
        services = {
            "web": own | {"ports": ["8080:80"], "depends_on": ["cache"]},
            "worker": own | {"command": WORKER},
            "cache": {"image": "localhost/cache:1"} | cache,
        }
        settings = {"host": "wiki.test", "web": "web"}
        project = {"services": services, "volumes": {"pages": {}}, "x-quorate": settings}
        directory = self.site.lan.home / "wiki"
        directory.mkdir()
        (directory / "compose.yaml").write_text(json.dumps(project))
        self.site.must(1, "deploy", cwd=directory)
        settings["release"] = MIGRATION
        (directory / "compose.yaml").write_text(json.dumps(project))
        done = self.site.attempt(1, "deploy", cwd=directory)
        self.assertNotEqual(done.returncode, 0, done.stdout)
        return done.stderr

    def page(self) -> bytes:
        return request(1, "GET", "/", None, {"Host": "wiki.test"}, 80)[1].strip()

    def test_undone_if_only_its_dependencies_ran(self) -> None:
        said = self.fail_to_migrate({"ports": ["127.0.0.1:6379:6379"]})
        self.assertIn("exited with code 3", said)
        self.assertIn("The changes of the release command were undone", said)
        self.assertEqual(self.page(), b"first")

    def test_kept_if_a_service_may_have_had_clients(self) -> None:
        said = self.fail_to_migrate({"ports": ["127.0.0.1:6379:6379/udp"]})
        self.assertIn("remain, because `cache` kept running", said)
        self.assertIn("--before-release", said)
        self.assertEqual(self.page(), b"broken")
