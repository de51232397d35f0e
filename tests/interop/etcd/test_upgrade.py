"""Rolling upgrades under write load from each released binary in RELEASED, a colon-separated list of paths."""

import os
import subprocess
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from quorate_harness import TIMEOUT_S
from servers import BINARY, Case, Node, b64, eventually, text

RELEASED = [path for path in os.environ.get("RELEASED", "").split(":") if path]


class Member(Node):
    @property
    def serves_etcd(self):
        return self.binary == BINARY


@unittest.skipUnless(RELEASED, "set RELEASED to a colon-separated list of released quorate binaries")
class Upgrade(Case):
    def test_rolling_upgrades(self):
        for release in RELEASED:
            with self.subTest(release):
                self.upgrade(release)

    def upgrade(self, release):
        first, *others = nodes = [self.servers.add(Member, binary=release) for _ in range(3)]
        for node in nodes:
            node.start()
        first.run("cluster", "init")
        for node in others:
            node.join(first)
            first.retry("cluster", "add", node.id)
        released_level = first.json("cluster", "status").get("supported_level", 1)

        def is_level_new():
            return released_level < first.json("cluster", "status")["supported_level"]

        written, stop = {node: {} for node in nodes}, threading.Event()

        def write(node):
            count = 0
            while not stop.wait(0.02):
                count += 1
                with suppress(subprocess.CalledProcessError):
                    key = f"{node.port}/{count}"
                    written[node][key] = (b64(str(count)), node.json("reg", "put", key, count)["revision"])

        def progress():
            goals = {node: len(written[node]) + 10 for node in nodes}
            eventually(lambda: all(len(written[node]) >= goals[node] for node in nodes))

        with ThreadPoolExecutor(3) as pool:
            writers = [pool.submit(write, node) for node in nodes]
            try:
                progress()
                for node in nodes:
                    if node is not first and is_level_new():
                        # A mixed cluster rises as far as its released members allow, and no further.
                        if first.json("cluster", "status")["feature_level"] < released_level:
                            raised_to = first.json("cluster", "upgrade")["feature_level"]
                            self.assertEqual(raised_to, released_level)
                        with self.assertRaises(subprocess.CalledProcessError) as raised:
                            first.run("cluster", "upgrade")
                        self.assertRegex(raised.exception.stderr, f"older version: [^.]*{node.run('id')[:8]}")
                    node.stop()
                    node.binary = BINARY
                    node.start()
                    progress()
                eventually(lambda: first.run("cluster", "upgrade"))
                progress()
            finally:
                stop.set()
            for writer in writers:
                writer.result()
        expected = {key: item for items in written.values() for key, item in items.items()}
        # Only the new feature level allows a value this large.
        expected["large"] = (b64("x" * 600_000), eventually(lambda: first.gateway().put("large", "x" * 600_000)))

        def check():
            lists = [eventually(lambda it=node: it.gateway().items(revision=expected["large"][1])) for node in nodes]
            self.assertTrue(lists[0] == lists[1] == lists[2], "the registries differ")
            stored = {text(it["key"]): (it.get("value"), int(it["mod_revision"])) for it in lists[0]}
            self.assertEqual([key for key in expected if stored.get(key) != expected[key]], [])

        def downgrade(node):
            node.stop()
            node.binary, offset = release, node.log.stat().st_size
            if is_level_new() and released_level > 1:
                node.start()
                eventually(lambda: "not participat" in node.log.read_bytes()[offset:].decode())
                self.assertNotEqual(node.attempt("reg", "put", "downgraded", "yes").returncode, 0)
                node.stop()
            elif is_level_new():
                node.spawn(*node.up_command())
                self.assertGreater(node.process.wait(TIMEOUT_S), 0)
                self.assertIn("written by another version", node.log.read_bytes()[offset:].decode())
            else:
                node.start()
                eventually(lambda: node.run("reg", "put", "downgraded", "yes"))
                node.stop()
            node.binary = BINARY
            node.start()
            eventually(lambda: node.gateway().put("after"))
            check()

        check()
        downgrade(nodes[1])
        # The old binary must also refuse once a snapshot has replaced the start of the journal.
        limit = eventually(lambda: first.gateway().put("filler")) + 1000
        # A member waits for its turn to compact, and then for further entries.
        while not nodes[2].json("cluster", "status")["usage"]["snapshot_files"]:
            self.assertLess(eventually(lambda: first.gateway().put("filler", os.urandom(1 << 20))), limit)
        expected["large"] = (b64("x" * 600_000), eventually(lambda: first.gateway().put("large", "x" * 600_000)))

        check()
        downgrade(nodes[1])
        # The old binary must also refuse once a snapshot has replaced the start of the journal.
        limit = eventually(lambda: first.gateway().put("filler")) + 1000
        # A member waits for its turn to compact, and only writes advance the log clock.
        eventually(
            lambda: first.gateway().put("tick") and nodes[2].json("cluster", "status")["usage"]["snapshot_files"]
        )
        expected["large"] = (b64("x"), eventually(lambda: first.gateway().put("large", "x")))
        downgrade(nodes[2])
        print(f"\n{release}: {len(expected)} acknowledged writes")
        for node in nodes:
            node.kill()
