"""Releases, rollbacks, artifacts, jobs, rings and zones."""

import json
import os
import re
import shutil
import sys
import time
import unittest
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingUnixStreamServer
from threading import Thread
from urllib.parse import unquote

from promise_case import Case, is_alive, paused, shell, status, words
from quorate_harness import BACKUP_KEY, Node, form_cluster, retry, run, until
from quorate_harness.terminal import Terminal
from trace_nodes import ENVIRONMENT

DATABASE = 'database.main = { path = "main.db", copies = 1 }'
SQL = 'sqlite3 -cmd ".timeout 30000" "$QUORATE_DATABASE_MAIN"'
# Runs a command in a sandbox whose filter answers the system call `seccomp` with EPERM.
WITHOUT_SECCOMP = """
import ctypes, os, struct, sys
call = {"x86_64": 317, "aarch64": 277}[os.uname().machine]
steps = [(0x20, 0, 0, 0), (0x15, 0, 1, call), (6, 0, 0, 0x50001), (6, 0, 0, 0x7FFF0000)]
code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *it) for it in steps))
prctl, NO_NEW_PRIVS, SECCOMP, FILTER = ctypes.CDLL(None).prctl, 38, 22, 2
assert prctl(NO_NEW_PRIVS, 1, 0, 0, 0) == 0
assert prctl(SECCOMP, FILTER, struct.pack("HP", len(steps), ctypes.addressof(code))) == 0
os.execv(sys.argv[1], sys.argv[1:])
"""


def query(node: Node, statement: str) -> list[str]:
    return node.run("app", "exec", "shop", "--", "sh", "-c", f"{SQL} '{statement}'").split()


class Releases(Case):
    def release(self, script: str = "true") -> str:
        return "release = " + shell(f"echo release >> {self.events}; {script}")

    def test_a_release_runs_between_the_old_version_and_the_new(self) -> None:
        node = self.cluster("abc", "--apps")[0]
        slow = f"exec >> {self.events}; trap 'sleep 2; echo stopped; exit' TERM; echo old; sleep infinity & wait"
        self.apply(node, f"run = {shell(slow)}")
        self.await_event("old")
        self.apply(node, self.program("new"), self.release(f"sleep 1; echo done >> {self.events}"))
        self.assertEqual(self.await_event("new"), ["old", "stopped", "release", "done", "new"])

    def test_a_release_is_done_only_once_it_is_replicated(self) -> None:
        leader, *hosts = self.cluster("abc", "--apps")
        ran_on, go = self.directory / "ran-on", self.directory / "go"
        release = self.release(
            f"{SQL} 'CREATE TABLE migrated (x)'; echo $QUORATE_NODE > {ran_on}; "
            f"until [ -e {go} ]; do sleep .1; done; echo kept > $QUORATE_FILES_1/file; echo done >> {self.events}"
        )
        definition = [self.program(), release, 'database.main.path = "main.db"', 'files = ["uploads"]']
        self.apply(leader, *definition, f"place.nodes = {[it.id for it in hosts]}")
        (first,) = until("the release has committed", lambda: words(ran_on))
        primary, standby = sorted(hosts, key=lambda it: it.id != first)
        with paused(standby):
            go.touch()
            self.await_event("done")
            # Longer than the 10 s for which `app exec` waits.
            time.sleep(13)
            self.assertEqual(words(self.events), ["release", "done"])
        self.await_event("start")
        primary.kill()
        # The standby needs a node for the second replica.
        self.apply(leader, *definition)
        self.assertEqual(self.await_event("start", 2), ["release", "done", "start", "start"])
        self.assertEqual(retry(lambda: query(standby, ".tables")), ["migrated"])
        self.assertEqual(standby.text("app", "exec", "shop", "--", "cat", "${QUORATE_FILES_1}/file"), "kept")

    def test_a_restore_from_a_file_or_a_backup_repeats_the_release(self) -> None:
        (node,) = self.cluster("a", "--apps")
        self.apply(node, self.program(), DATABASE, self.release(f"{SQL} 'CREATE TABLE IF NOT EXISTS migrated (x)'"))
        self.await_event("start")
        node.run("app", "restart", "shop")
        self.assertEqual(self.await_event("start", 2), ["release", "start", "start"])
        seed, backup = self.directory / "seed.db", self.directory / "backup"
        run("sqlite3", seed, "CREATE TABLE seed (x)")
        self.await_ready(node)
        node.run("app", "restore", "shop", "--from", seed, "--yes")
        self.assertEqual(self.await_event("start", 3)[3:], ["release", "start"])
        self.assertEqual(query(node, ".tables"), ["migrated", "seed"])
        node.run("backup", "create", *BACKUP_KEY, backup)
        node.run("backup", "restore", *BACKUP_KEY, backup, "--app", "shop", "--yes")
        self.assertEqual(self.await_event("start", 4)[5:], ["release", "start"])
        self.await_ready(node)
        node.run("app", "restore", "shop", "--before-release", "--yes")
        self.await_event("start", 5)
        self.assertEqual(query(node, ".tables"), ["migrated", "seed"])

    def test_a_restore_of_a_whole_backup_repeats_the_release(self) -> None:
        (node,) = self.cluster("a", "--apps")
        self.apply(node, self.program(), DATABASE, self.release())
        self.await_ready(node)
        node.run("backup", "create", *BACKUP_KEY, self.directory / "backup")
        node.stop()
        self.node("b", "--apps").run("backup", "restore", *BACKUP_KEY, self.directory / "backup")
        self.assertEqual(self.await_event("start", 2), ["release", "start"] * 2)

    def test_each_attempt_of_a_release_begins_with_the_same_data(self) -> None:
        (node,) = self.cluster("a", "--apps")
        self.apply(node, self.program(), DATABASE)
        self.await_ready(node)
        query(node, "CREATE TABLE t (x); INSERT INTO t VALUES (0)")
        script = f"{SQL} 'UPDATE t SET x = x + 1 RETURNING x' >> {self.events}; exit 1"
        for attempt in (1, 2):
            self.apply(node, self.program(), DATABASE, self.release(script))
            self.await_event("1", attempt)
            self.await_event("start", 1 + attempt)
            self.await_ready(node)
        self.assertEqual(query(node, "SELECT x FROM t"), ["0"])

    def test_after_two_failed_deploys_a_restore_gives_the_time_before_each(self) -> None:
        (node,) = self.cluster("a", "--apps")
        self.apply(node, self.program(), DATABASE)
        self.await_ready(node)
        query(node, "CREATE TABLE t (x); INSERT INTO t VALUES (0)")
        for attempt in (1, 2):
            # The command succeeds and the program fails, so its changes remain.
            release = self.release(f"{SQL} 'UPDATE t SET x = x + 1'")
            self.apply(node, f"run = {shell(f'exit {attempt}')}", DATABASE, release, "update = {}")
            self.await_event("start", 1 + attempt)
            self.await_ready(node)
        refusal = node.attempt("app", "restore", "shop", "--before-release", "--yes")
        self.assertEqual(refusal.returncode, 4)
        self.assertEqual(query(node, "SELECT x FROM t"), ["2"])
        times = re.findall("--at '(.+?)'", refusal.stderr.decode())
        self.assertEqual(len(times), 2, refusal.stderr)
        for attempts, at in enumerate(times):
            node.run("app", "restore", "shop", "--at", at, "--yes")
            self.await_event("start", 4 + attempts)
            self.assertEqual(query(node, "SELECT x FROM t"), [str(attempts)])


class FailedRelease(Case):
    def assert_runs_once(self, end: str) -> None:
        (node,) = self.cluster("a", "--apps")
        self.apply(node, self.program(), "release = " + shell(f"echo release >> {self.events}; {end}"))
        self.await_event("release")
        time.sleep(8)
        self.assertEqual(words(self.events), ["release"])

    def test_exit_1_is_not_repeated(self) -> None:
        self.assert_runs_once("exit 1")

    def test_exit_255_is_not_repeated(self) -> None:
        self.assert_runs_once("exit 255")

    def test_a_crash_is_not_repeated(self) -> None:
        self.assert_runs_once("ulimit -c 0; kill -ABRT $$")


class Applications(Case):
    def test_a_shell_on_another_node_has_a_terminal(self) -> None:
        entry, host = self.cluster("ab", "--apps")
        self.apply(entry, self.program(), f"place.nodes = {[host.id]}")
        with Terminal([entry.binary, "--data", entry.data, "app", "exec", "shop"]) as terminal:
            terminal.check_shell()

    def test_a_rollback_begins_no_trial(self) -> None:
        node = self.cluster("ab", "--apps")[0]
        pool = 'mode = "pool"\ncount = 2'
        # A trial would keep one instance on the other version for an hour.
        self.apply(node, pool, self.program("old"), 'update = { strategy = "canary", observe = "1h", within = "2h" }')
        self.await_event("old", 2)
        # During the new version's own trial, a rollback would only abort that.
        self.apply(node, pool, self.program("new"), flags=["--wait"])
        self.await_event("new", 2)
        node.run("app", "rollback", "shop")
        self.assertEqual(self.await_event("old", 4), ["old", "old", "new", "new", "old", "old"])

    def test_the_quarantine_keeps_the_last_32_sets(self) -> None:
        (node,) = self.cluster("a", "--apps")
        (self.directory / "build").mkdir()
        (self.directory / "build/file").write_text("content")
        script = f"sleep .1; wc -l < {self.events} > written; echo start >> {self.events}; exec sleep infinity"
        self.events.touch()
        self.apply(node, 'artifact = "build"', f"run = {shell(script)}")
        for starts in range(1, 35):
            self.await_event("start", starts)
            node.restart()
        self.await_event("start", 35)
        kept = node.data.glob("apps/shop/quarantine/artifacts/*/written")
        self.assertEqual(sorted(int(it.read_text()) for it in kept), list(range(2, 34)))

    @unittest.skipUnless(os.geteuid() == 0, "mounting a tmpfs needs root")
    def test_an_old_extraction_is_deleted_and_makes_room_on_a_full_disk(self) -> None:
        disk = self.directory / "a"
        disk.mkdir()
        run("mount", "-t", "tmpfs", "-o", "size=300m,mode=700", "none", disk)
        self.addCleanup(run, "umount", "--lazy", disk)
        (node,) = self.cluster("a", "--apps")
        build = self.directory / "build"
        build.mkdir()
        (build / "large").write_bytes(os.urandom(30_000_000))
        self.apply(node, 'artifact = "build"', self.program())
        self.await_event("start")
        # The archive fits, but its files fit only in place of those from before the restart.
        (node.data / "filler").write_bytes(bytes(shutil.disk_usage(disk).free - 50_000_000))
        node.restart()
        self.await_event("start", 2)
        self.assertNotIn("cannot extract", node.log.read_text())
        (node.data / "filler").unlink()
        node.restart()
        self.await_event("start", 3)
        until("one copy is left", lambda: len(list(node.data.glob("apps/shop/artifacts/**/large"))) == 1)

    def test_the_background_processes_of_a_job_are_killed(self) -> None:
        (node,) = self.cluster("a", "--apps")
        pids = self.directory / "pids"
        job = shell(f"trap '' TERM HUP; sleep 300 & echo $! >> {pids}")
        self.apply(node, self.program(), f'job.report = {{ schedule = "* * * * *", run = {job} }}')
        pid = until("the job runs", lambda: words(pids))[0]
        until("its background process is gone", lambda: not is_alive(pid))
        until("its output says so", lambda: "background" in node.run("app", "logs", "shop", "--job", "report"))
        self.assertEqual(words(self.events), ["start"])

    def test_a_stopping_node_hands_partitions_over_for_stop_within(self) -> None:
        leader, leaving, receiver = self.cluster("abc", "--apps")
        program = f"""
import os, pathlib, socket
ring = socket.socket(socket.AF_UNIX)
ring.connect(os.environ["QUORATE_RING"])
for verb, partition, *_ in map(str.split, ring.makefile()):
    if verb == "own":
        pathlib.Path(os.environ["QUORATE_PARTITIONS"], partition, "data").write_text("data")
        print(os.environ["QUORATE_NODE"], file=open("{self.events}", "a"), flush=True)
    else:
        ring.sendall(f"released {{partition}}\\n".encode())
"""
        ring = 'mode = "ring"\npartitions = 2\npartition_data.path = "parts"\nttl = "60s"\nstop_within = "3s"'
        place = f"place.nodes = {[leaving.id, receiver.id]}"
        self.apply(leader, ring, place, f"run = {json.dumps(['python3', '-c', program])}")
        self.await_event(leaving.id)
        self.await_event(receiver.id)
        with paused(receiver):
            began = time.monotonic()
            leaving.stop()
            elapsed = time.monotonic() - began
        self.assertTrue(3 <= elapsed < 10, f"{elapsed} s, where the default is 10 s")

    def test_a_standby_zone_shares_nothing_with_another(self) -> None:
        zones = {name: self.cluster(name, "--apps")[0] for name in "abc"}
        self.apply(zones["a"], self.program(), DATABASE, 'zones = { events = ["orders.>"], services = ["web"] }')
        self.await_ready(zones["a"])
        ticket = zones["a"].text("zone", "invite", "shop")
        for name in "bc":
            zones[name].run("zone", "follow", ticket)
        zones["b"].run("service", "register", "web", "--port", 8765, "--ttl", "10m")
        until("the primary finds the service", lambda: b":8765" in zones["a"].attempt("service", "find", "web").stdout)
        logs = {it: self.background(f"at-{it}", *zones[it].command("event", "listen", "orders.>")).log for it in "ac"}

        def deliver(source: str, target: str, subject: str) -> None:
            def arrives() -> bool:
                zones[source].run("event", "publish", subject, "order")
                return subject in logs[target].read_text()

            until(f"{subject} arrives", arrives, interval_s=0.5)

        for turn in range(5):
            deliver("b", "a", f"orders.standby.{turn}")
            deliver("a", "c", f"orders.primary.{turn}")
            time.sleep(1)
        self.assertNotIn("orders.standby", logs["c"].read_text())
        self.assertNotIn(b":8765", zones["c"].attempt("service", "find", "web").stdout)

    def test_without_the_commit_gate_only_max_lag_lets_a_database_start(self) -> None:
        nodes = [self.node(name, "--apps", wrapper=[sys.executable, "-c", WITHOUT_SECCOMP]) for name in "abc"]
        form_cluster(nodes)
        commit = f"{SQL} \"BEGIN; CREATE TABLE IF NOT EXISTS t (x); INSERT INTO t VALUES ('$QUORATE_NODE'); COMMIT\""
        script = f"echo $QUORATE_NODE start >> {self.events}; while sleep .5; do {commit}; done"
        lines = [f"run = {shell(script)}", 'database.main.path = "main.db"']
        definition = self.directory / "strict.toml"
        definition.write_text("\n".join(['name = "shop"', *lines]))
        retry(lambda: self.assertIn(b"max_lag", nodes[0].attempt("deploy", "--dry-run", definition).stderr))
        self.assertNotEqual(nodes[0].attempt("deploy", definition).returncode, 0)
        self.apply(nodes[0], *lines, 'max_lag = "1s"')
        first = self.await_event("start")[0]
        primary, survivor, _ = sorted(nodes, key=lambda it: it.id != first)
        retry(lambda: self.assertIn("the writer did not wait", str(status(primary))))
        self.assertIn("replicated asynchronously", primary.run("app", "logs", "shop"))
        primary.kill()
        self.await_event("start", 2)
        self.assertIn(first, retry(lambda: query(survivor, "SELECT x FROM t")))


class Images(Case):
    def host(self, name: str) -> Node:
        """Starts a node whose container engine is a mock that can only pull, and slowly."""
        events, digest = self.events, "sha256:" + "7" * 64

        class Engine(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                has_image = "/images/" in self.path and any(it.startswith(f"{name}:") for it in words(events))
                self.reply(200 if has_image else 404)

            def do_POST(self) -> None:
                if is_pull := "/images/create" in self.path:
                    time.sleep(2)
                    with events.open("a") as file:
                        file.write(f"{name}:{'digest' if digest in unquote(self.path) else 'tag'}\n")
                self.reply(200 if is_pull else 404)

            do_DELETE = do_GET

            def reply(self, code: int) -> None:
                body = json.dumps({"RepoDigests": [f"shop@{digest}"]})
                self.wfile.write(f"HTTP/1.0 {code} Mock\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())

        path = f"{self.directory}/{name}{time.monotonic_ns()}.sock"
        server = self.enterContext(ThreadingUnixStreamServer(path, Engine))
        Thread(target=server.serve_forever).start()
        self.addCleanup(server.shutdown)
        env = ENVIRONMENT | {"DOCKER_HOST": f"unix://{path}", "DOCKER_CONFIG": str(self.directory)}
        return self.node(name, "--apps", env=env)

    def test_reachable_nodes_pull_before_the_old_version_stops_and_others_later(self) -> None:
        first, *_, absent = nodes = [self.host(name) for name in "abc"]
        form_cluster(nodes)
        absent.kill()
        old = f"exec >> {self.events}; trap 'echo stopped; exit' TERM; echo old; sleep infinity & wait"
        self.apply(first, f"run = {shell(old)}")
        self.await_event("old")
        self.apply(first, 'image = "shop:7"')
        orders = [["old", f"{one}:tag", f"{other}:digest", "stopped"] for one, other in ("ab", "ba")]
        self.assertIn(self.await_event("stopped"), orders)
        # These engines start nothing, and only a first version is not rolled back.
        first.run("app", "remove", "shop")
        # Without the recorded pulls they have no image, so the tag is pulled and pinned again.
        self.events.write_text("")
        self.apply(first, 'image = "shop:7"')
        late = self.host("d")
        late.join(first)
        first.run("cluster", "add", late.id)
        self.await_event("d:digest")
        self.host("c")
        self.await_event("c:digest")


class FirstStart(Case):
    def test_the_status_says_once_why_no_database_is_created(self) -> None:
        (node,) = self.cluster("a", "--apps")
        node.run("node", "cordon", node.id)
        self.apply(node, self.program(), DATABASE)
        node.run("zone", "invite", "shop")
        node.run("node", "uncordon", node.id)
        until("the status names the zone", lambda: "zone part shop" in (status(node).get("help") or ""))
        self.assertFalse(status(node).get("warnings"))
        node.run("zone", "part", "shop")
        self.await_ready(node)
