"""Input that is large, that would control a terminal, or that cannot have the effect which it asks for."""

import json
import os
import pty
import socket
import subprocess
import tty
from contextlib import suppress

from promise_case import BINARY, Case
from quorate_harness import TIMEOUT_S, Node, form_mesh, free_address, free_port, until
from trace_nodes import ENVIRONMENT


def at_terminal(command: list[str]) -> bytes:
    """Returns what a command writes to a terminal."""
    screen, terminal = pty.openpty()
    tty.setraw(terminal)
    shown = b""
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=terminal, stderr=terminal):
        os.close(terminal)
        # Linux reports the end of the output as an error.
        with suppress(OSError):
            while chunk := os.read(screen, 1 << 16):
                shown += chunk
    os.close(screen)
    return shown


class Terminals(Case):
    def test_values_are_escaped_at_a_terminal_and_exact_in_a_pipe(self) -> None:
        [node] = self.cluster("a")
        text = "ü\x1b]0;title\x07\x9b2J\u202e\u200f\x7f\n"
        # A blob arrives in pieces, which cut its characters.
        for key, value in [("short", text), ("long", text * 40_000)]:
            node.run("put", key, "-", input=value)
            self.assertEqual(node.output("get", key), value.encode())
        node.run("reg", "put", "short", "-", input=text)
        escaped = "ü\\u001b]0;title\\u0007\\u009b2J\\u202e\\u200f\\u007f\n".encode()
        for command, count in [("get short", 1), ("get long", 40_000), ("reg get short", 1)]:
            self.assertTrue(at_terminal(node.command(*command.split())).startswith(escaped * count), command)
        node.run("delete", "long")
        for command in ["--json get short", "--json list", "export"]:
            shown = at_terminal(node.command(*command.split())).decode()
            self.assertTrue(shown.replace("\n", "").isprintable(), shown)
            piped = node.run(*command.split())
            self.assertEqual(*([json.loads(line) for line in it.split("\n") if line] for it in (shown, piped)))


class Limits(Case):
    def test_the_stated_number_of_variables_is_the_real_one(self) -> None:
        [node] = self.cluster("a")

        def apply(count: int) -> subprocess.CompletedProcess[bytes]:
            variables = "".join(f"env.V{n} = ''\n" for n in range(count))
            return node.attempt("app", "apply", "-", input=f"name = 'a'\nrun = ['/bin/sleep', '9']\n{variables}")

        self.assertEqual(apply(383).returncode, 0)
        self.assertIn(b"`env` 384 less one for every two arguments", apply(384).stderr)

    def test_the_ingress_refuses_headers_above_64_kib(self) -> None:
        port = free_port()
        flags = ["--ingress-http", f"127.0.0.1:{port}", "--ingress-https", "off"]
        self.cluster("a", *flags, "--acme-directory", f"https://{free_address()}")

        def status(size: int) -> bytes:
            with socket.create_connection(("127.0.0.1", port), TIMEOUT_S) as client:
                client.sendall(b"GET / HTTP/1.1\r\nHost: a\r\nCookie: " + b"c" * size + b"\r\n\r\n")
                return client.recv(12)[9:]

        self.assertEqual(until("the ingress serves", lambda: status(63 << 10), tolerate=(OSError,)), b"404")
        self.assertEqual(status(65 << 10), b"431")


class Warnings(Case):
    def test_a_revocation_names_the_stores_in_which_pruning_has_made_writes_final(self) -> None:
        first, pruned, unpruned = (self.node(name) for name in "abc")
        form_mesh([first, pruned])
        pruned.run("put", "door", "open")
        pruned.run("sync")
        first.run("store", "prune")
        unpruned.join(first)
        unpruned.retry("sync")
        until("it can write", lambda: unpruned.succeeds("put", "window", "open"))
        unpruned.run("sync")
        self.assertEqual(list(first.json("key", "revoke", pruned.id, "--since", "10m")["kept_until_ms"]), ["main"])
        self.assertIn(b"store `main` up to", first.attempt("key", "revoke", pruned.id, "--since", "10m").stderr)
        self.assertEqual(first.text("get", "door"), "open")
        self.assertNotIn("kept_until_ms", first.json("key", "revoke", unpruned.id, "--since", "10m"))
        self.assertFalse(first.succeeds("get", "window"))

    def test_a_seed_whose_name_resolves_to_another_loopback_address_is_explained(self) -> None:
        secret = self.directory / "secret"
        secret.write_text("0123456789abcdef" * 4)
        port = free_port()
        flags = ["--bootstrap", "1", "--join", "localhost", "--secret-file", secret]
        node = Node(BINARY, self.directory / "a", *flags, listen=f"127.0.0.7:{port}")
        self.enterContext(node.start(env=ENVIRONMENT))
        advice = f"--advertise localhost:{port}"
        until("doctor has the advice", lambda: advice.encode() in node.attempt("doctor").stdout)
        node.stop()
        node.start(*advice.split(), env=ENVIRONMENT).retry("reg", "put", "formed", "yes")
