"""A rolling upgrade under write load from the last release, whose binary is in QUORATE_PREVIOUS."""

import os
import subprocess
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from servers import BINARY, Case, Node, b64, eventually, text

PREVIOUS = os.environ.get("QUORATE_PREVIOUS", "")


class Member(Node):
    @property
    def serves_etcd(self):
        return self.binary == BINARY


@unittest.skipUnless(PREVIOUS, "set QUORATE_PREVIOUS to the binary of the last release")
class Upgrade(Case):
    def test_a_rolling_upgrade_raises_the_level_and_loses_no_write(self):
        first, *others = nodes = [self.servers.add(Member, binary=PREVIOUS) for _ in range(3)]
        for node in nodes:
            node.start()
        first.run("cluster", "init")
        for node in others:
            node.join(first)
            first.retry("cluster", "add", node.id)

        def is_at_latest_level(node):
            status = node.json("cluster", "status")
            return status["feature_level"] == status["supported_level"]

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
                    node.stop()
                    node.binary = BINARY
                    node.start()
                    progress()
                eventually(lambda: all(map(is_at_latest_level, nodes)))
                progress()
            finally:
                stop.set()
            for writer in writers:
                writer.result()
        expected = {key: item for items in written.values() for key, item in items.items()}
        # Only the new feature level allows a value this large.
        expected["large"] = (b64("x" * 600_000), eventually(lambda: first.gateway().put("large", "x" * 600_000)))

        lists = [eventually(lambda it=node: it.gateway().items(revision=expected["large"][1])) for node in nodes]
        self.assertTrue(lists[0] == lists[1] == lists[2], "the registries differ")
        stored = {text(it["key"]): (it.get("value"), int(it["mod_revision"])) for it in lists[0]}
        self.assertEqual([key for key in expected if stored.get(key) != expected[key]], [])
