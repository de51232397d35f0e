"""Follows the migration guide: copies a running etcd, and moves its clients."""

import os
import re
import signal
import subprocess
import threading
from unittest import mock

from quorate_harness import ROOT
from servers import Case, Node, b64, etcdctl, eventually

GUIDE = ROOT / "docs/guides/etcd.md"


class Import(Case):
    def setUp(self):
        super().setUp()
        self.etcd, self.node = self.servers.etcd(), self.servers.add(Node)
        self.source, self.url = self.etcd.gateway(), self.etcd.url.replace("http", "etcd")
        self.node.start()

    def test_the_guide(self):
        lease = self.source.call("lease/grant", TTL=5)["ID"]
        empty = self.source.call("lease/grant", TTL=600)["ID"]
        self.source.put("session", lease=lease)
        for number in range(1_200):
            self.source.put(f"key/{number % 1_100}", str(number))
        self.source.put("large", "x" * 1_400_000)
        stop, rounds = threading.Event(), []

        def client():
            gateway = self.etcd.gateway()
            while not stop.wait(0.01):
                list(gateway.stream("lease/keepalive", {"ID": lease}))
                gateway.put(f"live/{len(rounds) % 7}", str(len(rounds)))
                gateway.call("kv/deleterange", key=b64(f"key/{len(rounds)}"))
                rounds.append(None)

        writer = threading.Thread(target=client)
        writer.start()
        self.addCleanup(stop.set)
        words = re.search(r"^quorate (reg import --from) etcd://\S+", GUIDE.read_text(), re.MULTILINE)[1].split()
        with subprocess.Popen(self.node.command(*words, self.url), stdout=subprocess.PIPE) as importer:
            self.addCleanup(importer.kill)
            self.assertIn(b"copied", importer.stdout.readline())
            second = self.servers.join(self.node)
            # Longer than the lease's TTL.
            stop.wait(6)
            stop.set()
            writer.join()
            items = self.source.items()
            importer.send_signal(signal.SIGINT)
            self.assertEqual(importer.wait(), 0)
        target = second.gateway()
        self.assertEqual(target.items(), items)
        self.assertEqual({it["ID"] for it in target.call("lease/leases")["leases"]}, {lease, empty})

        # A client continues with what it read from etcd.
        known = items[0]
        unchanged = {"key": known["key"], "target": "MOD", "mod_revision": known["mod_revision"]}
        done = target.call("kv/txn", compare=[unchanged], success=[{"request_put": {"key": known["key"]}}])
        self.assertTrue(done["succeeded"])
        self.assertGreater(int(done["header"]["revision"]), self.source.put("after"))
        self.assertTrue(list(zip(range(2), target.watch(start_revision=known["mod_revision"])))[1][1]["canceled"])
        eventually(lambda: not target.call("kv/range", key=b64("session")).get("kvs"))

    def test_a_second_import_must_replace_the_first(self):
        self.source.put("gone", lease=self.source.call("lease/grant", TTL=600)["ID"])
        self.node.run("reg", "import", "--from", self.url, "--once")
        self.source.call("kv/deleterange", key=b64("gone"))
        self.source.put("new")
        with self.assertRaises(subprocess.CalledProcessError) as raised:
            self.node.run("reg", "import", "--from", self.url, "--once")
        self.assertIn("--replace", raised.exception.stderr)
        self.node.run("reg", "import", "--from", self.url, "--once", "--replace")
        self.assertEqual(self.node.gateway().items(), self.source.items())

    def test_the_copy_of_an_etcd_with_logins_requires_them(self) -> None:
        self.source.put("door", "4711")
        for user in ("root", "ada"):
            etcdctl(self.etcd, "user", "add", f"{user}:{user}-word")
            etcdctl(self.etcd, "user", "grant-role", user, "root")
        etcdctl(self.etcd, "auth", "enable")
        command = ["reg", "import", "--from", self.url, "--once", "--user"]
        with mock.patch.dict(os.environ, QUORATE_ETCD_PASSWORD="ada-word"):
            self.fails(4, "`--user root`", self.node, *command, "ada")
        self.assertIsNone(self.node.json("cluster", "status")["cluster"])

        with mock.patch.dict(os.environ, QUORATE_ETCD_PASSWORD="root-word"):
            self.node.run(*command, "root")
        self.refused(3, "user name is empty", self.node.gateway().items)
        self.assertEqual(etcdctl(self.node, "--user", "root:root-word", "get", "door"), "door\n4711\n")
        etcdctl(self.node, "--user", "root:root-word", "user", "add", "ada:new")

    def test_a_value_above_the_limit_is_named(self):
        self.etcd.kill()
        self.etcd.start("--max-request-bytes=4000000")
        eventually(lambda: self.source.put("huge", "x" * 2_000_000))
        self.fails(4, "`huge` is 2000000 bytes", self.node, "reg", "import", "--from", self.url, "--once")

    def test_refusals_change_nothing(self):
        self.etcd.kill()
        for source in (self.url, "127.0.0.1", "etcd://"):
            self.assertRaises(subprocess.CalledProcessError, self.node.run, "reg", "import", "--from", source)
        self.assertIsNone(self.node.json("cluster", "status")["cluster"])
