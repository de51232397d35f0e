"""The tiers of the point-in-time history, on a node whose clock moves on by hours. It needs `faketime`."""

import os
import time
import unittest
from pathlib import Path

from promise_case import Case, shell, words
from quorate_harness import Node, run, until

TIERS = {"plain": "", "fine": 'history.seconds = "6h"', "coarse": 'history.minutes = "1h"'}
SQL = 'sqlite3 -cmd ".timeout 9000" "$QUORATE_DATABASE_MAIN"'


class History(Case):
    def node_in_the_past(self) -> tuple[Node, int]:
        """Returns a node whose clock is hours behind until it restarts, and the time at which it began."""
        # The command `faketime` would not pass on signals.
        library = run("faketime", "now", "printenv", "LD_PRELOAD").strip()
        # It starts in the middle of a minute, so that its points fall into two.
        began_s = int(time.time()) // 3600 * 3600 - 3 * 3600 + 30
        offset = f"{began_s - int(time.time())}"
        past = {"LD_PRELOAD": library, "FAKETIME": offset, "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
        node = self.node("a", "--apps", env={**os.environ, **past})
        if "libfaketime" not in Path(f"/proc/{node.process.pid}/maps").read_text():
            print("\nNOT RUN: the history's tiers, because a static binary does not load faketime", flush=True)
            self.skipTest("the node's clock cannot be changed")
        node.run("cluster", "init")
        node.retry("reg", "put", "ready", "yes")
        return node, began_s

    def define(self, node: Node, name: str, tiers: str = "") -> None:
        """The program commits a row every second, and reports how many it finds at each start."""
        count = f"{SQL} 'CREATE TABLE IF NOT EXISTS t (x); SELECT count(*) FROM t' >>{self.directory}/{name}"
        program = shell(f"{count}; while {SQL} 'INSERT INTO t VALUES (0)'; do sleep 1; done")
        definition = f'name = "{name}"\nrun = {program}\ndatabase.main = {{ path = "main.db", copies = 1 }}\n{tiers}'
        node.run("app", "apply", "-", input=definition)

    def test_each_tier_lasts_as_long_as_the_definition_says(self) -> None:
        def levels(name: str) -> list[int]:
            """The numbers of files with single points, with minutes and with hours."""
            return [len(list(node.data.glob(f"apps/{name}/past/main/ltx/{it}/*.ltx"))) for it in range(3)]

        node, began_s = self.node_in_the_past()
        for name in TIERS:
            self.define(node, name)
        until("each has some points", lambda: all(levels(name)[0] >= 7 for name in TIERS), 150)
        node.restart()
        until("each has started again", lambda: all(len(words(self.directory / name)) == 2 for name in TIERS))
        for name, tiers in TIERS.items():
            self.define(node, name, tiers)

        until("old points are merged", lambda: levels("plain")[1] and levels("coarse")[2], 180)
        # The three compact at about the same time.
        time.sleep(15)
        self.assertEqual(levels("plain")[2], 0)
        self.assertEqual(levels("fine")[1:], [0, 0])
        self.assertEqual([len(words(self.directory / name)) for name in TIERS], [2, 2, 2], "none has restarted")

        def rows_at(name: str, seconds: int) -> int:
            at = time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(began_s + seconds))
            node.run("app", "restore", name, "--at", at, "--yes")
            until("it has started", lambda: len(words(self.directory / name)) == 3)
            return int(words(self.directory / name)[-1])

        rows = {name: rows_at(name, 48) for name in TIERS}
        self.assertGreater(rows["fine"], rows["plain"], rows)
        self.assertGreater(rows["plain"], rows["coarse"], rows)

    @unittest.skipUnless(os.geteuid() == 0 and os.path.exists("/dev/fuse"), "a volume needs root and FUSE")
    def test_a_volume_has_the_same_tiers(self) -> None:
        def points(name: str) -> int:
            return len(list(node.data.glob(f"apps/{name}/database/**/undo-*")))

        node, _ = self.node_in_the_past()
        program = shell('while date >"$QUORATE_VOLUME_DATA/now" && sync "$QUORATE_VOLUME_DATA/now"; do sleep 1; done')
        volume = 'volume.data = { path = "data", copies = 1, size = "1GB" }'
        for name in ("plain", "fine"):
            node.run("app", "apply", "-", input=f'name = "{name}"\nrun = {program}\n{volume}\n{TIERS[name]}')
        until("each has some points", lambda: min(points("plain"), points("fine")) >= 6, 150)
        node.restart()
        until("old points are thinned out", lambda: points("plain") < 6)
        time.sleep(5)
        self.assertGreaterEqual(points("fine"), 6)
