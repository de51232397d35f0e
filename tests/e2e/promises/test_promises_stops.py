"""Planned stops: they wait for the program's data, can be forced, and say how they ended."""

import json
import os
import shutil
import signal
import sys
import time
import unittest
from pathlib import Path

from promise_case import Case, paused, shell, status, words
from quorate_harness import Node, form_cluster, run, until

# At its start it reports the files that it finds. On SIGTERM it writes one file with an fsync, and one without.
SAVER = """
import os, pathlib, signal, sys, time
home = pathlib.Path(os.environ["QUORATE_FILES_1"])
def note(*words):
    with open(sys.argv[1], "a") as events:
        print(*words, file=events)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
note("found:" + ",".join(sorted(it.name for it in home.iterdir())), "start")
signal.sigwait([signal.SIGTERM])
note("saving")
while sys.argv[2] == "wait" and not os.path.exists(sys.argv[1] + ".go"):
    time.sleep(0.02)
if sys.argv[2] == "fsync":
    with open(home / "draft", "w") as file:
        print("state", file=file, flush=True)
        os.fsync(file.fileno())
    (home / "draft").rename(home / "saved")
if sys.argv[2] == "large" and not (home / "large").exists():
    (home / "large").write_bytes(os.urandom(12_000_000))
(home / "last").write_text("words")
note("exit")
"""


def stop_states(node: Node) -> list[str]:
    return [it["state"] for it in status(node).get("stops", [])]


def ready_node(node: Node) -> str | None:
    return next((it["node"] for it in status(node)["instances"] if it["state"] == "ready"), None)


class Stops(Case):
    def pair(self, *lines: str) -> tuple[Node, Node, Node]:
        """Returns the primary, its only standby, and a third voter. Commits wait while the standby is paused."""
        nodes = [self.node("a", "--apps"), self.node("b", "--apps"), self.node("c")]
        form_cluster(nodes)
        nodes[0].retry("reg", "put", "ready", "yes")
        self.apply(nodes[0], *lines, 'stop_within = "1s"', 'ttl = "15s"')
        self.await_event("start")
        until("the standby is in sync", lambda: '"in_sync"' in json.dumps(status(nodes[2])))
        self.await_ready(nodes[2])
        ready = ready_node(nodes[2])
        primary, standby = sorted(nodes[:2], key=lambda it: it.id != ready)
        # The cluster's leader must not be paused.
        nodes[2].retry("cluster", "transfer-leader", nodes[2].id)
        return primary, standby, nodes[2]

    def saver(self, how: str) -> list[str]:
        return ["run = " + json.dumps([sys.executable, "-c", SAVER, str(self.events), how]), 'files = ["data"]']

    def found_at_second_start(self) -> str:
        return self.await_event("start", 2)[-2]

    def with_full_disk(self) -> tuple[Node, Node, Path]:
        """Returns a primary, a standby, and a file that leaves room for the final save but not for its capture."""
        for name in "abc":
            disk = self.directory / name
            disk.mkdir()
            run("mount", "-t", "tmpfs", "-o", "size=200m,mode=700", "none", disk)
            self.addCleanup(run, "umount", "--lazy", disk)
        nodes = self.cluster("abc", "--apps")
        self.apply(nodes[0], *self.saver("large"), 'ttl = "15s"')
        self.await_event("start")
        until("both standbys are in sync", lambda: json.dumps(status(nodes[0])).count('"in_sync"') == 2)
        self.await_ready(nodes[0])
        ready = ready_node(nodes[0])
        primary, standby, _ = sorted(nodes, key=lambda it: it.id != ready)
        standby.retry("cluster", "transfer-leader", standby.id)
        filler = Path(primary.data) / "filler"
        filler.write_bytes(bytes(shutil.disk_usage(primary.data).free - 15_000_000))
        return primary, standby, filler

    def assert_large_file_has_left(self, primary: Node, standby: Node) -> None:
        until("it runs on another node", lambda: ready_node(standby) not in (None, primary.id))
        copies = self.directory.glob("?/apps/shop/**/large")
        self.assertIn(12_000_000, [it.stat().st_size for it in copies if Path(primary.data) not in it.parents])
        self.assertEqual(stop_states(standby), [])

    @unittest.skipUnless(os.geteuid() == 0, "mounting a tmpfs needs root")
    def test_a_full_disk_blocks_a_drain_until_there_is_room(self) -> None:
        primary, standby, filler = self.with_full_disk()
        drain = self.background("drain", *standby.command("node", "drain", primary.id))
        until("the stop is blocked", lambda: stop_states(standby) == ["blocked"])
        time.sleep(3)
        self.assertIsNone(drain.process.poll())
        filler.unlink()
        self.assertEqual(drain.process.wait(120), 0)
        self.assert_large_file_has_left(primary, standby)

    @unittest.skipUnless(os.geteuid() == 0, "mounting a tmpfs needs root")
    def test_a_full_disk_blocks_a_shutdown_until_there_is_room(self) -> None:
        primary, standby, filler = self.with_full_disk()
        primary.process.terminate()
        until("the stop is blocked", lambda: stop_states(standby) == ["blocked"])
        filler.unlink()
        self.assertEqual(primary.process.wait(120), 0)
        self.assert_large_file_has_left(primary, standby)

    def test_waiting_for_the_replicas_does_not_count_against_stop_within(self) -> None:
        primary, standby, _ = self.pair(*self.saver("fsync"))
        with paused(standby):
            command = self.background("restart", *primary.command("app", "restart", "shop"))
            self.await_event("saving")
            until("the command shows its progress", lambda: "waiting for the program" in command.log.read_text())
            time.sleep(2)
            self.assertEqual(stop_states(primary), ["stopping"])
        self.assertEqual(command.process.wait(60), 0)
        self.assertNotIn("warning", command.log.read_text())
        self.assertEqual(self.found_at_second_start(), "found:last,saved")

    def test_a_node_shuts_down_only_once_the_last_files_are_replicated(self) -> None:
        primary, standby, voter = self.pair(*self.saver("close"))
        with paused(standby):
            primary.process.terminate()
            self.await_event("exit")
            until("the node shows its progress", lambda: "last data is being replicated" in primary.log.read_text())
            time.sleep(2)
            self.assertIn("last data is being replicated", voter.attempt("app", "status", "shop").stdout.decode())
        self.assertEqual(primary.process.wait(60), 0)
        # The standby needs a second replica to start.
        voter.stop()
        voter.start("--apps")
        self.assertEqual(self.found_at_second_start(), "found:last")
        self.assertEqual(stop_states(standby), [])

    def test_a_stop_waits_for_the_commits_that_max_lag_has_let_through(self) -> None:
        go = self.directory / "go"
        sql = 'sqlite3 "$QUORATE_DATABASE_MAIN"'
        script = (
            f"{sql} 'CREATE TABLE IF NOT EXISTS t (n)'; echo rows:$({sql} 'SELECT count(*) FROM t') start >> {self.events};"
            f"until rm {go}; do sleep 0.05; done 2> /dev/null;"
            f"{sql} 'INSERT INTO t VALUES (1)' && echo committed >> {self.events}; exec sleep infinity"
        )
        primary, standby, _ = self.pair("run = " + shell(script), 'database.main.path = "main.db"', 'max_lag = "1m"')
        with paused(standby):
            go.touch()
            self.await_event("committed")
            primary.run("app", "stop", "shop", "--no-wait")
            until("the stop waits", lambda: "last data" in json.dumps(status(primary)))
            time.sleep(3)
            self.assertEqual(status(primary)["state"], "stopping")
        until("it has stopped", lambda: status(primary)["state"] == "stopped")
        self.assertEqual(stop_states(primary), [])

    def test_a_node_that_loses_its_lease_during_a_move_still_hands_over_its_last_files(self) -> None:
        nodes = self.cluster("abc", "--apps")
        self.apply(nodes[0], *self.saver("wait"), 'stop_within = "5m"')
        self.await_event("start")
        until("both standbys are in sync", lambda: json.dumps(status(nodes[0])).count('"in_sync"') == 2)
        self.await_ready(nodes[0])
        primary, target, _ = sorted(nodes, key=lambda it: it.id != ready_node(nodes[0]))
        target.retry("app", "move", "shop", target.id, "--no-wait")
        self.await_event("saving")
        until("the stop is recorded", lambda: any(it["at_ms"] for it in status(target).get("stops", [])))
        with paused(primary):
            self.events.with_suffix(".go").touch()
            self.await_event("exit")
            until("its lease has expired", lambda: "has failed or lost its lease" in json.dumps(status(target)))
        until("it has moved", lambda: ready_node(target) == target.id)
        self.assertEqual(self.found_at_second_start(), "found:last")
        self.assertEqual(status(target).get("stops", []), [])

    def test_all_nodes_can_be_shut_down_at_once(self) -> None:
        nodes = self.cluster("abc", "--apps")
        self.apply(nodes[0], *self.saver("fsync"))
        self.await_event("start")
        self.await_ready(nodes[0])
        for node in nodes:
            node.process.terminate()
        self.assertEqual([node.process.wait(60) for node in nodes], [0, 0, 0])
        for node in nodes:
            node.start()
        self.assertEqual(self.found_at_second_start(), "found:last,saved")

    def test_the_nodes_can_be_shut_down_in_turn_with_the_primary_last(self) -> None:
        nodes = self.cluster("abc", "--apps")
        self.apply(nodes[0], *self.saver("fsync"))
        self.await_event("start")
        until("both standbys are in sync", lambda: json.dumps(status(nodes[0])).count('"in_sync"') == 2)
        self.await_ready(nodes[0])
        ready = ready_node(nodes[0])
        for node in sorted(nodes, key=lambda it: it.id == ready):
            node.process.terminate()
            self.assertEqual(node.process.wait(60), 0)
        for node in nodes:
            node.start()
        self.assertEqual(self.found_at_second_start(), "found:last,saved")

    def test_a_forced_stop_says_what_it_has_left_and_the_same_node_still_has_it(self) -> None:
        primary, standby, _ = self.pair(*self.saver("close"))
        with paused(standby):
            primary.run("app", "stop", "shop", "--no-wait")
            self.await_event("exit")
            forced = primary.attempt("app", "stop", "shop", "--force")
            self.assertEqual(forced.returncode, 0)
            self.assertIn(b"may not have been replicated", forced.stderr)
            self.assertEqual(stop_states(primary), ["unreplicated"])
            self.assertIn("warning: the stop on", primary.run("app", "status", "shop"))
        primary.run("app", "move", "shop", primary.id)
        primary.run("app", "start", "shop")
        self.assertEqual(self.found_at_second_start(), "found:last")

    def test_a_second_signal_forces_a_shutdown(self) -> None:
        primary, standby, voter = self.pair(*self.saver("fsync"))
        with paused(standby):
            primary.process.terminate()
            until("the node says how to force it", lambda: primary.log.read_text().count("Another signal") > 1)
            primary.stop(signal.SIGINT)
        self.assertNotIn("exit", words(self.events))
        until("the status says so", lambda: stop_states(voter) == ["unreplicated"])

    def test_a_stop_that_its_node_does_not_survive_fails_the_command(self) -> None:
        primary, standby, voter = self.pair(*self.saver("close"))
        with paused(standby):
            command = self.background("stop", *voter.command("app", "stop", "shop"))
            until("the stop is recorded", lambda: any(it["at_ms"] for it in status(voter).get("stops", [])))
            primary.kill()
        self.assertEqual(command.process.wait(60), 1)
        self.assertIn("failed or lost its lease during the stop", command.log.read_text())

    def test_a_kill_is_reported_until_the_next_clean_stop(self) -> None:
        (node,) = self.cluster("a", "--apps")
        stubborn = f"trap '' TERM; echo start >> {self.events}; exec sleep infinity"
        self.apply(node, "run = " + shell(stubborn), 'stop_within = "200ms"')
        self.await_event("start")
        self.await_ready(node)
        restart = node.attempt("app", "restart", "shop")
        self.assertEqual(restart.returncode, 0)
        self.assertIn(b"had to be killed", restart.stderr)
        self.await_event("start", 2)
        self.await_ready(node)
        self.assertIn("had to be killed", node.run("app", "status", "shop"))
        self.apply(node, self.program())
        self.await_event("start", 3)
        self.assertEqual(node.attempt("app", "restart", "shop").stderr, b"")
        self.assertEqual(stop_states(node), [])
