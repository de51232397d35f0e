"""Locks, leadership, and the Python and JavaScript clients."""

import asyncio
import re
import sys
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

from promise_case import Case, Tap, paused, words
from quorate import Client, QuorateError
from quorate_harness import ROOT, Node, Process, run, until


def javascript(urls: list[str], script: str, **options: str) -> list[str]:
    module = ROOT / "runtime-tokio/clients/javascript/quorate.js"
    prelude = f"import {{ Client }} from '{module}'; const client = new Client({urls}, {options});"
    return ["node", "--input-type=module", "-e", prelude + script]


class Locks(Case):
    def contend(self, first: Node, second: Node, *command: str) -> Process:
        """Starts a holder that survives SIGTERM, as does its child, and a rival that tells whether either lives."""
        guard = f"exec >> {self.events} 9> {self.directory}/guard"
        stubborn = "trap '' TERM; sleep 300 & trap 'echo term' TERM; echo first; until wait; do :; done"
        holder = self.background("holder", *first.command(*command, "sh", "-c", f"{guard}; flock 9; {stubborn}"))
        self.await_event("first")
        rival = f"{guard}; flock -n 9 || echo overlap; echo second; exec sleep 300"
        self.background("rival", *second.command(*command, "sh", "-c", rival))
        return holder

    def test_a_stepdown_stops_the_command_before_the_next_starts(self) -> None:
        first, second = self.cluster("ab")
        self.contend(first, second, "leader", "nightly", "--grace", "2s", "--run")
        first.retry("stepdown", "nightly", "--to", second.id)
        self.assertEqual(self.await_event("second"), ["first", "term", "second"])

    def test_a_process_group_is_killed_before_its_lock_is_granted_again(self) -> None:
        leader, follower, _ = self.cluster("abc")
        holder = self.contend(follower, leader, "lock", "nightly", "--grace", "60s", "--")
        with paused(follower):
            self.assertEqual(self.await_event("second"), ["first", "term", "second"])
            self.assertEqual(until("the holder exits", holder.process.poll), 9)

    def test_a_stopping_leader_hands_over(self) -> None:
        nodes = self.cluster("abc", "--min-election-timeout", "30s", "--max-election-timeout", "30s")
        self.assertEqual(nodes[1].json("cluster", "status")["leader"], nodes[0].id)
        began = time.monotonic()
        nodes[0].stop()
        nodes[1].retry("reg", "put", "key", "value")
        self.assertLess(time.monotonic() - began, 15, "the others waited for their election timeout")


class Clients(Case):
    def test_a_call_tries_each_node_once(self) -> None:
        asked: list[int] = []

        class Unavailable(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                asked.append(self.connection.getsockname()[1])
                self.wfile.write(b"HTTP/1.1 503 Unavailable\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")

        servers = [self.enterContext(HTTPServer(("127.0.0.1", 0), Unavailable)) for _ in range(3)]
        for server in servers:
            Thread(target=server.serve_forever).start()
            self.addCleanup(server.shutdown)
        ports = [it.server_port for it in servers]
        urls = [f"http://127.0.0.1:{it}" for it in ports]
        with Client(*urls) as client, self.assertRaises(QuorateError):
            client.registry.get("key")
        self.assertCountEqual(asked, ports)
        error = run(*javascript(urls, "await client.registry.get('key').catch((it) => console.log(it.name));"))
        self.assertEqual(error, "QuorateError\n")
        self.assertCountEqual(asked, ports * 2)

    def test_a_lock_is_lost_at_nine_tenths_of_the_ttl_after_a_renewal_was_sent(self) -> None:
        (node,) = self.cluster("a")
        ttl = 12
        renewed: dict[bytes, float] = {}

        class OneRenewal(Tap):
            """Answers the first renewal a second late, and no other. Counting from the answer would then show."""

            async def inspect(self, data: bytes) -> None:
                if lease := re.match(rb"POST /v1/registry/(leases/\d+|\S+/renew)", data):
                    is_first = lease[1] not in renewed
                    renewed.setdefault(lease[1], time.monotonic())
                    await asyncio.sleep(1 if is_first else ttl)

        url = f"http://{OneRenewal().to(node.http)}"
        token = node.json("token", "create", "client")["token"]
        python = f"""
import sys; sys.path = {sys.path}
import quorate
quorate.Client("{url}", token="{token}").lock("python", ttl={ttl}).wait_lost()
print("ended", flush=True)
"""
        script = f"(await client.lock('js', {{ ttlMs: {ttl}000 }})).signal.onabort = () => console.log('ended');"
        commands = {
            "python": [sys.executable, "-c", python],
            "js": javascript([url], script + "setTimeout(Date, 9e4)", token=token),
        }
        for name, command in commands.items():
            with self.subTest(name), self.background(name, *command) as client:
                until("the lock is lost", lambda: "ended" in words(client.log), interval_s=0.01)
                self.assertAlmostEqual(time.monotonic() - max(renewed.values()), 0.9 * ttl, delta=0.8)
