"""A cluster of the last release is upgraded one node at a time under load, and loses no acknowledged write.

QUORATE=BINARY QUORATE_PREVIOUS=BINARY [ENGINE=podman] PYTHONPATH=tests/harness python3 -m unittest discover -s tests/e2e/stacks -p test_rolling_upgrade.py
"""

import json
import os
import sys
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.client import HTTPException
from itertools import count, pairwise
from pathlib import Path

from quorate_harness import Failure, report, until
from stack_site import StackSite, lan, prepare, request, write_busybox_image

BINARY = Path(os.environ["QUORATE"]).resolve()
PREVIOUS = os.environ.get("QUORATE_PREVIOUS", "")
ENGINE = os.environ.get("ENGINE", "docker")
APPS = ("stack", "database", "files")
WRITES_PER_PHASE = 20
# Each application stores the number in the body of a POST, and lists its numbers for a GET.
PATH = "/cgi-bin/numbers"
CGI = b"""#!/bin/sh
case $REQUEST_METHOD in
GET) echo; cat /numbers/* ;;
*) number=$(head -c "$CONTENT_LENGTH") && echo "$number" > "/numbers/$number" && printf '\\nstored' ;;
esac
"""
PROGRAM = """
import http.server, os, pathlib, sqlite3, sys

if database := sys.argv[1] == "database" and sqlite3.connect(os.environ["QUORATE_DATABASE_MAIN"], isolation_level=None):
    database.executescript("PRAGMA journal_mode = WAL; CREATE TABLE IF NOT EXISTS numbers (number TEXT)")
else:
    os.chdir(os.environ["QUORATE_FILES_1"])

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if database:
            self.answer(" ".join(it for it, in database.execute("SELECT number FROM numbers")))
        else:
            self.answer(" ".join(it.read_text() for it in pathlib.Path().iterdir()))

    def do_POST(self):
        number = self.rfile.read(int(self.headers["Content-Length"])).decode()
        if database:
            database.execute("INSERT INTO numbers VALUES (?)", [number])
        else:
            with open(number, "w") as file:
                print(number, file=file, flush=True)
                os.fsync(file)
        self.answer("stored")

    def answer(self, text):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(text.encode())

http.server.HTTPServer(("", int(sys.argv[2])), Handler).serve_forever()
"""


def setUpModule() -> None:
    if not PREVIOUS:
        print("NOT RUN: the rolling upgrade needs QUORATE_PREVIOUS")
        raise unittest.SkipTest("no earlier release")
    prepare()


class RollingUpgrade(unittest.TestCase):
    def setUp(self) -> None:
        self.site = StackSite(self.enterContext(lan("rolling-upgrade")), Path(PREVIOUS).resolve(), ENGINE)
        self.addCleanup(self.site.close)
        self.deploy_stack()
        self.apply("database", 8081, 'database.main.path = "main.db"')
        self.apply("files", 8082, 'files = ["numbers"]')
        self.upgraded: set[int] = set()
        # Whether the primary was upgraded, whenever a standby had the other version.
        self.mixed: dict[str, set[bool]] = {app: set() for app in APPS}
        self.acknowledged: dict[str, dict[str, float]] = {app: {} for app in APPS}
        self.done = threading.Event()

    def deploy_stack(self) -> None:
        home = self.site.lan.home
        config = {"Cmd": ["sh", "-c", "trap exit TERM; httpd -f -p 80 -h /www & wait"]}
        files = {"/www/index.html": b"home", f"/www{PATH}": CGI}
        self.site.load_image(1, write_busybox_image(home / "image.tar", ["localhost/numbers:1"], config, files))
        web = {"image": "localhost/numbers:1", "expose": [80], "volumes": ["numbers:/numbers"]}
        project = {"name": "stack", "services": {"web": web}, "volumes": {"numbers": None}}
        (home / "stack").mkdir()
        (home / "stack/compose.yaml").write_text(json.dumps(project))
        self.site.must(1, "deploy", "--host", "stack.test", cwd=home / "stack")

    def apply(self, app: str, port: int, data: str) -> None:
        words = json.dumps([sys.executable, "-c", PROGRAM, app, str(port)])
        http = f'http = {{ port = {port}, host = "{app}.test" }}'
        file = self.site.lan.home / f"{app}.toml"
        file.write_text("\n".join([f'name = "{app}"', f"run = {words}", f'ready = "tcp:{port}"', http, data]))
        self.site.must(1, "app", "apply", file)

    def write(self, app: str) -> None:
        """Writes through each machine's ingress in turn, and never repeats a number."""
        numbers = count()
        while not self.done.wait(0.02):
            number = next(numbers)
            with suppress(OSError, HTTPException):
                if request(number % 3 + 1, "POST", PATH, b"%d" % number, {"Host": f"{app}.test"}) == (200, b"stored"):
                    self.acknowledged[app][str(number)] = time.monotonic()

    def await_writes(self, phase: str) -> None:
        goals = {app: len(self.acknowledged[app]) + WRITES_PER_PHASE for app in APPS}
        until(f"all take writes {phase}", lambda: all(len(self.acknowledged[app]) >= goals[app] for app in APPS))

    def serve_from(self, machine: int) -> None:
        """Makes a machine the primary of every application, with the two others in sync."""
        for app in APPS:
            self.site.primary(app)
            self.site.must(machine, "app", "move", app, self.site.ids[machine], "--wait")
        self.await_writes(f"on machine {machine}, with {self.upgraded} upgraded")
        for app in APPS:
            self.assertEqual(self.site.primary(app), machine, app)
            if 0 < len(self.upgraded) < 3:
                self.mixed[app].add(machine in self.upgraded)

    def upgrade(self, machine: int) -> None:
        """Follows the steps of the guide."""
        site = self.site
        site.must(machine, "node", "drain", site.ids[machine])
        self.await_writes(f"with machine {machine} drained")
        site.shut_down(machine)
        self.await_writes(f"with machine {machine} down")
        site._binary = BINARY
        site.start(machine)
        self.upgraded.add(machine)
        until("it is back", lambda: site.must(machine, "node", "uncordon", site.ids[machine]), tolerate=(Failure,))
        site.must(machine, "backup", "disable")
        until("it is healthy", lambda: site.must(machine, "doctor", "--strict"), interval_s=0.5, tolerate=(Failure,))

    def levels(self, machine: int) -> tuple[int, int]:
        status = json.loads(self.site.run(machine, "--json", "cluster", "status"))
        return status["feature_level"], status["supported_level"]

    def check_writes(self, phase: str, began: float) -> None:
        for app in APPS:
            acknowledged = self.acknowledged[app].copy()
            status, stored = request(1, "GET", PATH, None, {"Host": f"{app}.test"})
            self.assertEqual(status, 200, stored)
            self.assertEqual(acknowledged.keys() - stored.decode().split(), set(), f"{app} lost these in the {phase}")
            pause = max(later - earlier for earlier, later in pairwise(acknowledged.values()) if later > began)
            report(f"longest pause in the {phase} ({len(acknowledged)} writes so far)", app, pause, "s")

    def test_no_acknowledged_write_is_lost(self) -> None:
        first_level, _ = self.levels(1)
        pool = self.enterContext(ThreadPoolExecutor(len(APPS)))
        self.addCleanup(self.done.set)
        writers = [pool.submit(self.write, app) for app in APPS]

        began = time.monotonic()
        for machine in self.site.lan.machines:
            self.serve_from(machine)
            self.upgrade(machine)
            self.serve_from(machine)
        self.assertEqual(self.mixed, {app: {False, True} for app in APPS})
        _, latest = self.levels(1)
        self.assertGreater(latest, first_level)
        until("the level has risen", lambda: all(self.levels(it)[0] == latest for it in self.site.lan.machines))
        self.check_writes("upgrade", began)

        began = time.monotonic()
        self.site.kill(3)
        self.await_writes("after the failover")
        for app in APPS:
            self.assertNotEqual(self.site.primary(app, standbys=1), 3, app)
        self.done.set()
        for writer in writers:
            writer.result()
        self.check_writes("failover", began)
