"""What the manual promises about the ways in which a deploy replaces a version.

QUORATE=BINARY PYTHONPATH=tests/harness python3 -m unittest discover -s tests/e2e/deploys
"""

import json
import os
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

from deploy_load import Load
from deploy_site import HOST, NAME, PORT, Site, lan, prepare, request
from quorate_harness import Node, form_cluster, free_address, free_port, until

BINARY = Path(os.environ["QUORATE"]).resolve()
# It notes its start, and whether another instance is running then.
PROGRAM = """
import fcntl, os, sys, time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
version, port, notes = sys.argv[1:]
lock = open(notes + ".lock", "w")
try:
    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    company = "alone"
except OSError:
    company = "beside"
with open(notes, "a") as file:
    print(version, company, "locked" if "QUORATE_TOKEN" in os.environ else "spare", file=file)
if version == "hangs":
    time.sleep(1000)
class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.wfile.write(b"HTTP/1.0 200 OK\\r\\nContent-Length: %d\\r\\n\\r\\n%b" % (len(version), version.encode()))
    do_POST = do_GET
ThreadingHTTPServer(("", int(port)), Handler).serve_forever()
"""


def setUpModule() -> None:
    prepare()


def definition(home: Path, version: str, *lines: str, port: int = PORT) -> Path:
    run = json.dumps([sys.executable, "-c", PROGRAM, version, str(port), str(home / "notes")])
    http = f'http = {{ port = {port}, host = "{HOST}", https = false }}'
    file = home / f"{version}.toml"
    file.write_text("\n".join([f'name = "{NAME}"', f"run = {run}", http, *lines]))
    return file


class Machines(unittest.TestCase):
    def setUp(self) -> None:
        self.lan = self.enterContext(lan(f"deploys-{self._testMethodName[5:40]}"))
        self.site = Site(self.lan, BINARY, None)

    def begin(self, version: str, *lines: str) -> subprocess.Popen[bytes]:
        return self.site.begin_deploy(1, definition(self.lan.home, version, *lines), f"deploy-{version}")

    def deploy(self, version: str, *lines: str) -> int:
        return self.begin(version, *lines).wait(120)

    def notes(self) -> list[str]:
        return (self.lan.home / "notes").read_text().splitlines()

    def await_step(self, step: str) -> None:
        until(f"the deploy is at {step}", lambda: self.site.latest_deploy(1).get("step") == step)

    def assert_served(self, load: Load, version: str) -> None:
        self.assertEqual([it for it in load.exchanges if it.status != 200], [])
        self.assertEqual(request(2, "GET", "/"), (200, version))

    def test_versions_overlap_only_if_the_definition_allows_it(self) -> None:
        self.assertEqual(self.deploy("one"), 0)
        with Load(2) as load:
            self.assertEqual(self.deploy("two", "overlap = true"), 0)
            self.site.settled()
            self.assertEqual(self.notes()[1], "two beside spare")
            self.assertEqual(self.deploy("three"), 0)
        self.assert_served(load, "three")
        self.assertEqual(self.notes()[3:], ["three alone locked"])

    def test_a_version_with_data_is_given_up_while_requests_are_held(self) -> None:
        data = 'database.main.path = "main.db"'
        self.assertEqual(self.deploy("one", data), 0)
        with Load(2) as load:
            self.assertEqual(self.deploy("hangs", data), 1)
        self.assert_served(load, "one")
        self.assertEqual(self.notes(), ["one alone locked", "hangs alone locked", "one alone locked"])

    def test_deploys_take_turns_and_a_rollback_aborts_one(self) -> None:
        self.assertEqual(self.deploy("one"), 0)
        with Load(2) as load:
            earlier = self.begin("two")
            self.await_step("trial")
            later = self.begin("hangs")
            self.assertEqual(earlier.wait(120), 0)
            self.await_step("start")
            self.site.run(1, "app", "rollback", NAME)
            self.assertEqual(later.wait(120), 8)
        self.assert_served(load, "two")

    def test_a_paused_node_loses_its_migration_before_another_repeats_it(self) -> None:
        first, second, lock = (self.lan.home / it for it in ("first", "second", "migration.lock"))
        script = f"""
            [ -e {first} ] || {{ printf %s "$QUORATE_DATA" > {first}; exec flock {lock} sleep 1000; }}
            (flock -n {lock} echo alone || echo beside) > {second}
        """
        command = self.begin("one", 'mode = "pool"', "count = 3", f"release = {json.dumps(['sh', '-c', script])}")
        self.addCleanup(command.wait)
        self.addCleanup(command.kill)
        data = until("the migration runs", lambda: first.exists() and first.read_text())
        node = f"{data} up "
        subprocess.run(["pkill", "-STOP", "--newest", "--full", node], check=True)
        self.addCleanup(subprocess.run, ["pkill", "-CONT", "--full", node], check=True)
        result = until("another node repeats it", lambda: second.exists() and second.read_text(), timeout_s=90)
        self.assertEqual(result, "alone\n")

    def test_a_job_of_a_pool_runs_on_one_instance(self) -> None:
        runs = self.lan.home / "runs"
        job = f'job.count = {{ schedule = "* * * * *", run = ["sh", "-c", "echo >> {runs}; sleep 3"] }}'
        self.assertEqual(self.deploy("one", 'mode = "pool"', "count = 3", job), 0)
        until("the job has run", runs.exists, timeout_s=130)
        time.sleep(8)
        self.assertEqual(runs.read_text(), "\n")
        [status] = self.site.status(1)["deployment"]["jobs"]
        self.assertEqual([it["outcome"] for it in status["runs"]], ["succeeded"])


class OneMachine(unittest.TestCase):
    def test_nodes_that_share_their_ports_restart_the_program(self) -> None:
        home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        nodes = [self.enterContext(Node(BINARY, home / it, "--apps", listen=free_address()).start()) for it in "ab"]
        form_cluster(nodes)
        port = free_port()
        for version in ("one", "two"):
            nodes[0].run("deploy", definition(home, version, port=port))
        self.assertEqual((home / "notes").read_text().splitlines(), ["one alone locked", "two alone locked"])
