"""The node's own connections, secrets in quoted output, and the check of a script's interpreter."""

import json
from contextlib import closing
from functools import partial
from http.client import HTTPConnection

from promise_case import Case, shell
from quorate_harness import TIMEOUT_S, Node, free_address, free_port, retry, until
from trace_nodes import ENVIRONMENT


def ask(address: str, method: str, path: str, body: str | None = None, **headers: str) -> tuple[int, bytes]:
    with closing(HTTPConnection(address, timeout=TIMEOUT_S)) as connection:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        return response.status, response.read()


def shows(node: Node, text: str) -> bool:
    return text.encode() in node.attempt("app", "status", "shop").stdout


def port_of(address: str) -> str:
    return address.rpartition(":")[2]


class Relays(Case):
    def relay(self, *flags: object) -> Node:
        self.ingress = free_address()
        ingress = ["--ingress-http", self.ingress, "--ingress-https", "off"]
        ingress += ["--acme-directory", f"https://{free_address()}"]
        node = self.node("relay", "--apps", *ingress, *flags, env=ENVIRONMENT)
        node.run("cluster", "init")
        return node

    def forward(self, node: Node, targets: list[str], *lines: str) -> list[str]:
        """Returns the address at which the ingress forwards to each target."""
        listeners = [free_address() for _ in targets]
        pairs = zip(listeners, targets, strict=True)
        tcp = ", ".join(f"{{ listen = {port_of(at)}, port = {port_of(to)} }}" for at, to in pairs)
        self.apply(node, self.program(), f"tcp = [{tcp}]", *lines)
        self.await_ready(node)
        for at in listeners:
            retry(partial(ask, at, "GET", "/livez"), tolerate=(OSError,))
        return listeners

    def test_a_forwarded_client_is_the_owner_of_no_node(self) -> None:
        node = self.relay()
        (neighbour,) = self.cluster("n")
        nodes = [node, neighbour]
        for target, at in zip(nodes, self.forward(node, [it.http for it in nodes]), strict=True):
            self.assertEqual(ask(target.http, "GET", "/v1/apps")[0], 401)
            self.assertEqual(ask(at, "GET", "/v1/apps")[0], 401)
            token = target.json("token", "create", "remote", "--admin")["token"]
            self.assertEqual(ask(at, "GET", "/v1/apps", Authorization=f"Bearer {token}")[0], 200)

    def test_no_etcd_client_is_trusted_for_its_address(self) -> None:
        etcd, put = free_address(), json.dumps({"key": "YQ==", "value": "Yg=="})
        node = self.relay("--etcd", etcd)
        (at,) = self.forward(node, [etcd])
        for address in (at, etcd):
            self.assertIn(b"quorate token create", ask(address, "POST", "/v3/kv/put", put)[1])
        self.assertFalse(node.succeeds("reg", "get", "a"))
        token = node.text("token", "create", "remote")
        self.assertEqual(ask(at, "POST", "/v3/kv/put", put, Authorization=token)[0], 200)

    def test_a_call_lends_no_rights(self) -> None:
        etcd = free_address()
        node = self.relay("--etcd", etcd)
        self.apply(node, self.program(), f'service.store = {{ port = {port_of(etcd)}, address = "127.0.0.1" }}')
        self.await_ready(node)
        put = json.dumps({"key": "YQ==", "value": "Yg=="})
        path = "/v1/call/store/v3/kv/put"
        until("the call is refused", lambda: b"log in as" in ask(node.http, "POST", path, put, **node.headers)[1])
        self.assertFalse(node.succeeds("reg", "get", "a"))

    def test_a_forwarded_client_is_no_local_proxy(self) -> None:
        node = self.relay("--ingress-proxy", "127.0.0.1")
        port = free_port()
        echo = (
            "from wsgiref.simple_server import make_server\n"
            "def app(request, start):\n"
            "    start('200 OK', [])\n"
            "    return [request['HTTP_X_REAL_IP'].encode()]\n"
            f"make_server('127.0.0.1', {port}, app).serve_forever()"
        )
        at = free_address()
        self.apply(
            node,
            f"run = {json.dumps(['python3', '-c', echo])}",
            f'http = {{ port = {port}, host = "shop.test", https = false }}',
            f"tcp = [{{ listen = {port_of(at)}, port = {port_of(self.ingress)} }}]",
        )
        claim = {"Host": "shop.test", "X-Forwarded-For": "198.51.100.9"}
        for address, is_believed in [(self.ingress, True), (at, False)]:
            self.await_ready(node)
            status, seen = retry(partial(ask, address, "GET", "/", None, **claim), tolerate=(OSError,))
            self.assertEqual((status, seen == b"198.51.100.9"), (200, is_believed))


class Secrets(Case):
    def test_no_quoted_output_has_a_part_of_a_secret(self) -> None:
        (node,) = self.cluster("a", "--apps")
        values = {"ACCOUNT": b"mailer", "RELAY": b"smtp://mailer:Vt93kx@relay", "SEED": b"\xfeQm71\tzz\xff"}
        for name, value in values.items():
            node.run("secret", "set", name, input=value)
        secrets = ['secrets = ["ACCOUNT", "RELAY"]', 'secret_files = ["SEED"]']
        fail = shell('printf "using $RELAY and "; cat $SEED_FILE; echo " failed"; exit 126')
        for kind, lines in [
            ("check", [self.program(), f"health.mail.run = {fail}"]),
            ("program", [f"run = {fail}"]),
            ("backend", [f'backend = {{ start = ["true"], stop = ["true"], status = {fail} }}']),
        ]:
            self.apply(node, *secrets, *(it.replace("using", kind) for it in lines))
            until(f"the {kind} is quoted", partial(shows, node, f"{kind} [secret] and [secret] failed"))
        for file in node.data.glob("journal*"):
            for part in [file] if file.is_file() else file.iterdir():
                self.assertNotRegex(part.read_bytes(), b"Vt93kx|Qm71")


class Interpreters(Case):
    def test_the_interpreter_behind_env_must_be_in_the_programs_path(self) -> None:
        (node,) = self.cluster("a", "--apps")
        tools, script = self.directory / "tools", self.directory / "build/start"
        tools.mkdir()
        script.parent.mkdir()
        (tools / "own-shell").symlink_to("/bin/sh")
        script.write_text(f"#!/usr/bin/env own-shell\necho start >> {self.events}; exec /bin/sleep infinity")
        script.chmod(0o755)
        lines = ['artifact = "build"', 'run = ["./start"]']
        with self.assertRaisesRegex(Exception, "needs `own-shell`"):
            self.apply(node, *lines)
        self.apply(node, *lines, f'env.PATH = "{tools}"')
        self.await_event("start")
