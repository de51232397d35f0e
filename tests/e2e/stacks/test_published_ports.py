"""A stack's published TCP ports keep their meaning, and their replies wait for the replicas.

QUORATE=BINARY [ENGINE=podman] PYTHONPATH=tests/harness python3 -m unittest discover -s tests/e2e/stacks
"""

import os
import socket
import unittest
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from quorate_harness import run, until
from stack_site import StackSite, ip_of, lan, prepare, write_busybox_image

BINARY = Path(os.environ["QUORATE"]).resolve()
ENGINE = os.environ.get("ENGINE", "docker")
ERRORS = (OSError, HTTPException)
# It appends the query to its spool, and answers with the client's address and the spool.
CGI = b"""#!/bin/sh
[ -z "$QUERY_STRING" ] || echo "$QUERY_STRING" >> /spool/mail
echo
echo $REMOTE_ADDR $(cat /spool/mail)
"""
POST = """
services:
  smtp:
    image: localhost/smtp:1
    ports: [{ports}]
    volumes: ["spool:/spool"]
    networks: [inner, outer]
  vault:
    image: localhost/smtp:1
    ports: ["2600:25"]
    networks: [inner]
networks: {{inner: {{internal: true}}, outer: }}
volumes: {{spool: }}
x-quorate: {{volume: {{copies: 3}}, ttl: 15s{settings}}}
"""


def setUpModule() -> None:
    prepare()


def ask(ip: str, port: int, mail: str = "", source: str = "") -> list[str]:
    connection = HTTPConnection(ip, port, timeout=30, source_address=(source, 0))
    try:
        connection.request("GET", f"/cgi-bin/spool?{mail}")
        return connection.getresponse().read().decode().split()
    finally:
        connection.close()


class PublishedPorts(unittest.TestCase):
    def setUp(self) -> None:
        self.lan = self.enterContext(lan(f"stacks-{self._testMethodName[5:40]}"))
        self.site = StackSite(self.lan, BINARY, ENGINE)
        self.addCleanup(self.site.close)
        config = {"Cmd": ["sh", "-c", "trap exit TERM; httpd -f -p 0.0.0.0:25 -h /www & wait"]}
        image = self.lan.home / "image.tar"
        self.site.load_image(1, write_busybox_image(image, ["localhost/smtp:1"], config, {"/www/cgi-bin/spool": CGI}))

    def project(self, *ports: str, settings: str = "") -> Path:
        directory = self.lan.home / "post"
        directory.mkdir(exist_ok=True)
        listed = ", ".join(f'"{it}"' for it in ports)
        (directory / "compose.yaml").write_text(POST.format(ports=listed, settings=settings))
        return directory

    def deploy(self, *ports: str, settings: str = "") -> int:
        self.site.must(1, "deploy", "--publish", "smtp", cwd=self.project(*ports, settings=settings))
        return self.site.primary("post")

    def await_answer(self, machine: int, port: int) -> list[str]:
        return until(f"port {port} answers", lambda: ask(ip_of(machine), port), tolerate=ERRORS)

    def occupy(self, port: int) -> None:
        for machine in self.lan.machines:
            with self.lan.inside(machine):
                self.enterContext(socket.create_server(("", port)))

    def test_ports_are_open_where_compose_opens_them(self) -> None:
        self.occupy(2550)
        primary = self.deploy("2525:25", "127.0.0.1:2526:25", "2550-2552:25")
        self.assertEqual(self.await_answer(primary, 2525), [ip_of(primary)])
        self.await_answer(primary, 2551)
        with self.lan.inside(primary):
            self.assertTrue(ask("127.0.0.1", 2526))
        for machine, port in [(primary, 2526), (primary, 2600), (self.site.other_than(primary), 2525)]:
            self.assertRaises(ConnectionRefusedError, ask, ip_of(machine), port)

        refused = self.site.attempt(1, "deploy", "--publish", "smtp", cwd=self.project("2550:25"))
        self.assertIn("cannot open port 2550 for `smtp`", refused.stdout + refused.stderr)
        self.await_answer(self.site.primary("post"), 2525)

        # The engine takes the port over, and gives it back.
        primary = self.deploy("2525:25", settings=", sync_replies: 'off'")
        self.assertEqual(self.await_answer(primary, 2525), [ip_of(254)])
        self.assertRaises(ConnectionRefusedError, ask, ip_of(primary), 2551)
        primary = self.deploy("2525:25")
        self.assertEqual(self.await_answer(primary, 2525), [ip_of(primary)])

    def test_a_client_from_the_internet_does_not_seem_private(self) -> None:
        primary = self.deploy("2525:25")
        self.await_answer(primary, 2525)
        client = self.site.other_than(primary)
        with self.lan.inside(primary):
            run("ip", "route", "add", "198.51.100.7", "dev", "eth0")
        with self.lan.inside(client):
            run("ip", "address", "add", "198.51.100.7/32", "dev", "eth0")
            self.assertEqual(ask(ip_of(primary), 2525, source="198.51.100.7"), ["192.0.0.8"])

    def test_a_reply_waits_and_its_write_survives_its_machine(self) -> None:
        primary = self.deploy("2525:25")
        self.await_answer(primary, 2525)
        replica = min(set(self.lan.machines) - {primary, self.site.leader()})
        self.lan.pause(replica)
        with ThreadPoolExecutor(1) as pool:
            reply = pool.submit(ask, ip_of(primary), 2525, "letter")
            self.assertRaises(TimeoutError, reply.result, 2)
            self.lan.resume(replica)
            self.assertEqual(reply.result()[1:], ["letter"])

        self.site.primary("post")
        ask(ip_of(primary), 2525, "parcel")
        self.site.kill(primary)
        self.site.start(primary)

        def spool() -> list[str]:
            return ask(ip_of(self.site.primary("post", self.site.other_than(primary))), 2525)[1:]

        self.assertEqual(until("it serves again", spool, 180, tolerate=ERRORS), ["letter", "parcel"])
