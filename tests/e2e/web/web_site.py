"""Three nodes with an ingress on loopback, the application that they run, and Pebble as their ACME server."""

import json
import shutil
import socket
import ssl
import struct
import threading
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any

from quorate_harness import Node, Process, form_cluster, free_address, free_port, run, until

HOST = "notes.example.test"
PATIENCE_S = 90


def self_signed(directory: Path, name: str, subject: str) -> tuple[Path, Path]:
    """Returns a certificate and its key."""
    files = (directory / f"{name}.crt", directory / f"{name}.key")
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", files[1]]
    extensions = ["-addext", f"subjectAltName={subject}", "-addext", "basicConstraints=CA:FALSE"]
    run("openssl", "req", "-x509", *key, "-subj", f"/CN={name}", *extensions, "-out", files[0])
    return files


class Acme:
    """Pebble at `ip`, for ingresses on the ports `http` and `https`."""

    def __init__(self, directory: Path, cleanup: ExitStack, ip: str, http: int, https: int) -> None:
        self.directory = directory
        self.cleanup = cleanup
        self.http = http
        self.https = https
        self.acme_ip = ip
        self.acme = free_port()
        self.acme_admin = free_port()
        self.acme_url = f"https://{ip}:{self.acme}/dir"
        self.acme_certificate = self_signed(directory, "acme", f"IP:{ip}")
        self.dns_answer = ip

    def start_acme(self, **more: object) -> ssl.SSLContext:
        """Starts Pebble, which resolves every name to `dns_answer`. Returns a context that trusts its certificates."""
        resolver = self.cleanup.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        resolver.bind(("127.0.0.1", 0))
        dns = f"127.0.0.1:{resolver.getsockname()[1]}"
        threading.Thread(target=self.resolve, args=(resolver,), daemon=True).start()
        settings = {
            "listenAddress": f"{self.acme_ip}:{self.acme}",
            "managementListenAddress": f"{self.acme_ip}:{self.acme_admin}",
            "certificate": str(self.acme_certificate[0]),
            "privateKey": str(self.acme_certificate[1]),
            "httpPort": self.http,
            "tlsPort": self.https,
        }
        config = self.directory / "pebble.json"
        config.write_text(json.dumps({"pebble": settings | more}))
        pebble = Process(self.directory / "pebble.log")
        pebble.spawn("env", "PEBBLE_VA_NOSLEEP=1", "pebble", "-config", config, "-dnsserver", dns)
        self.cleanup.enter_context(pebble)
        for port in (self.acme, self.acme_admin):
            until(
                "Pebble listens", partial(socket.create_connection, (self.acme_ip, port)), tolerate=(OSError,)
            ).close()
        own = ssl.create_default_context(cafile=self.acme_certificate[0])
        root = urllib.request.urlopen(f"https://{self.acme_ip}:{self.acme_admin}/roots/0", context=own).read()
        (self.directory / "root.pem").write_bytes(root)
        return ssl.create_default_context(cadata=root.decode())

    def resolve(self, resolver: socket.socket) -> None:
        with suppress(OSError):
            while True:
                query, client = resolver.recvfrom(512)
                question = query[12 : query.index(0, 12) + 5]
                is_ipv4 = question.endswith(b"\0\1\0\1")
                header = query[:2] + struct.pack("!5H", 0x8180, 1, is_ipv4, 0, 0)
                record = struct.pack("!3HIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(self.dns_answer)
                resolver.sendto(header + question + record * is_ipv4, client)


class Site(Acme):
    def __init__(self, binary: Path, directory: Path, cleanup: ExitStack, *flags: object) -> None:
        super().__init__(directory, cleanup, "127.0.0.1", free_port(), free_port())
        self.flags = flags
        self.binary = binary
        self.port = free_port()
        self.nodes = [self.start_node(name, number) for number, name in enumerate(["ada", "ben", "cai"], 1)]
        form_cluster(self.nodes)

    def start_node(self, name: str, number: int) -> Node:
        ingress = [
            "--ingress-http",
            f"127.0.0.{number}:{self.http}",
            "--ingress-https",
            f"127.0.0.{number}:{self.https}",
        ]
        acme = ["--acme-directory", self.acme_url, "--acme-ca", self.acme_certificate[0]]
        node = Node(self.binary, self.directory / name, "--apps", *ingress, *acme, *self.flags, listen=free_address())
        node.timeout_s = PATIENCE_S
        return self.cleanup.enter_context(node.start())

    def ip(self, node: Node) -> str:
        return f"127.0.0.{self.nodes.index(node) + 1}"

    def define(self, version: str, more: str = "", http: str = "https = false", name: str = "notes") -> Path:
        """Writes the application's files and its definition."""
        files = self.directory / "files"
        files.mkdir(exist_ok=True)
        shutil.copy(Path(__file__).with_name("notes.py"), files)
        (files / "version").write_text(version)
        definition = self.directory / f"{name}.toml"
        settings = ", ".join(filter(None, [f"port = {self.port}", f'host = "{HOST}"', http]))
        definition.write_text(
            f'name = "{name}"\nartifact = "./files"\nttl = "3s"\n'
            f'run = ["./notes.py", "{self.port}", "${{QUORATE_DATABASE_MAIN}}"]\n'
            f'database.main = {{ path = "main.db" }}\nhttp = {{ {settings} }}\n{more}\n'
        )
        return definition

    def deploy(self, version: str, more: str = "", http: str = "https = false") -> None:
        self.nodes[0].run("app", "apply", self.define(version, more, http))
        self.await_primary()

    def running(self) -> Node:
        return next(node for node in self.nodes if node.is_running())

    def status(self, name: str = "notes") -> Any:
        return next(it for it in self.running().documents("app", "list") if it["name"] == name)

    def await_primary(self, avoiding: Node | None = None, name: str = "notes") -> Node:
        """Waits until the application is ready, and every running node could take over."""

        def find() -> Node | None:
            status = self.status(name)
            ready = [it["node"] for it in status["instances"] if it["state"] == "ready"]
            in_sync = [it["node"] for it in status["databases"][0]["copies"] if it["state"] != "behind"]
            running = [node for node in self.nodes if node.is_running()]
            is_settled = all(node.id in in_sync for node in running)
            return next((node for node in running if is_settled and node.id in ready and node is not avoiding), None)

        return until("the application is ready", find, PATIENCE_S, tolerate=(Exception,))

    def await_warning(self, text: str) -> None:
        until(f"a warning has `{text}`", lambda: text in str(self.status().get("warnings")), PATIENCE_S)

    def connect(self, node: Node, tls: ssl.SSLContext | None = None) -> HTTPConnection:
        connection = HTTPConnection(HOST, self.https if tls else self.http)
        connection.auto_open = 0
        plain = socket.create_connection((self.ip(node), connection.port), PATIENCE_S)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.sock = tls.wrap_socket(plain, server_hostname=HOST) if tls else plain
        return connection

    def ask(self, node: Node, path: str = "/", body: bytes | None = None, tls: ssl.SSLContext | None = None) -> Any:
        """Returns a successful response's document, and the status of any other."""
        with closing(self.connect(node, tls)) as connection:
            connection.request("GET" if body is None else "POST", path, body)
            response = connection.getresponse()
            is_json = response.status == 200 and not path.startswith("/.well-known")
            return json.load(response) if is_json else response.status


class Load:
    """Clients that each write one note after the other, through the ingress of whichever node is running."""

    CLIENTS = 4

    def __init__(self, site: Site) -> None:
        self.site = site
        self.acknowledged: list[str] = []
        self.failed: list[tuple[str, object]] = []
        self.done = threading.Event()

    def client(self, number: int) -> None:
        connection = None
        sent = 0
        while not self.done.wait(0.01):
            try:
                connection = connection or self.site.connect(self.site.nodes[(number + sent) % 3])
            except OSError:
                sent += 1
                continue
            sent += 1
            note = f"{number}-{sent}"
            try:
                connection.request("POST", "/notes", note)
                response = connection.getresponse()
                response.read()
                if response.status == 200:
                    self.acknowledged.append(note)
                else:
                    self.failed.append((note, response.status))
            except (OSError, HTTPException) as error:
                self.failed.append((note, error))
                connection.close()
                connection = None

    def await_progress(self) -> None:
        wanted = len(self.acknowledged) + 2 * self.CLIENTS
        until("requests succeed", lambda: len(self.acknowledged) >= wanted, PATIENCE_S)

    @contextmanager
    def running(self) -> Iterator["Load"]:
        """Afterwards, checks that each acknowledged note is stored, and none twice."""
        clients = [threading.Thread(target=self.client, args=(number,)) for number in range(self.CLIENTS)]
        for client in clients:
            client.start()
        try:
            self.await_progress()
            yield self
        finally:
            self.done.set()
            for client in clients:
                client.join()
        stored = self.site.ask(self.site.nodes[0], "/notes")
        assert len(stored) == len(set(stored)), "a request was repeated"
        assert set(self.acknowledged) <= set(stored), "an acknowledged note is lost"
