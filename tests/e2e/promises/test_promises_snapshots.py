"""The retention of an application's snapshots."""

import json
import time

from promise_case import Case
from quorate_harness import until


class Snapshots(Case):
    def test_a_snapshot_without_its_chunks_expires_but_displaces_no_other(self) -> None:
        (node,) = self.cluster("a", "--apps")
        folder = self.directory / "shop"

        def define(event: str, keep: str) -> None:
            snapshots = f'snapshots = {{ to = "{self.directory}", every = "1s", keep = "{keep}" }}'
            self.apply(node, self.program(event), 'database.main = { path = "main.db", copies = 1 }', snapshots)
            self.await_event(event)
            self.await_ready(node)

        def snapshot() -> str:
            return str(node.retry("app", "snapshot", "create", "shop")["id"])

        def is_damaged() -> dict[str, bool]:
            verified = node.attempt("--json", "backup", "verify", folder).stdout
            return {it["id"]: it["damaged"] for it in map(json.loads, verified.splitlines())}

        define("first", "1h")
        oldest = snapshot()
        earlier = set((folder / "chunks").iterdir())
        # Ages count from the tenth latest snapshot, so these pauses make both older than `keep`.
        time.sleep(1.1)
        define("second", "1h")
        broken = snapshot()
        lost = set((folder / "chunks").iterdir()) - earlier
        time.sleep(1.1)
        define("third", "1s")
        for chunk in lost:
            chunk.unlink()
        self.assertTrue(is_damaged()[broken])

        until("the oldest has expired", lambda: snapshot() and oldest not in is_damaged())
        whole = [id for id, damaged in is_damaged().items() if id > oldest and not damaged]
        self.assertGreaterEqual(len(whole), 10)
        until("the broken one has expired", lambda: snapshot() and broken not in is_damaged())
