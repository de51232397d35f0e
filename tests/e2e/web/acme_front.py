"""A server in front of Pebble, for the answers that Debian's Pebble cannot give."""

import base64
import json
import ssl
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from email.utils import formatdate
from http.client import HTTPSConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from quorate_harness import free_port
from web_site import Site


class Front(ThreadingHTTPServer):
    """Takes the address of the site's ACME server, so create it before Pebble starts."""

    def __init__(self, site: Site) -> None:
        super().__init__((site.acme_ip, site.acme), Handler)
        site.acme = free_port()
        self.site = site
        self.busy_until = 0.0
        """While this time is ahead, every request is refused with it as the date in `Retry-After`."""
        self.inquiries: list[str] = []
        """The certificates whose renewal information was requested. The first one must be renewed at once."""
        self.replaced: list[str] = []
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(*site.acme_certificate)
        self.socket = tls.wrap_socket(self.socket, server_side=True)
        threading.Thread(target=self.serve_forever, daemon=True).start()
        site.cleanup.callback(self.server_close)
        site.cleanup.callback(self.shutdown)


class Handler(BaseHTTPRequestHandler):
    server: Front

    def log_message(self, *_: object) -> None:
        pass

    def handle(self) -> None:
        # Nodes are killed, and Pebble ends before this server does.
        with suppress(ConnectionError):
            super().handle()

    def reply(self, status: int, headers: Mapping[str, str], body: bytes) -> None:
        self.send_response_only(status)
        for name, value in headers.items():
            if name.lower() not in ("content-length", "transfer-encoding"):
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def inform(self) -> None:
        front = self.server
        front.inquiries.append(self.path.removeprefix("/renewal/"))
        start = time.time() + (-3600 if front.inquiries[-1] == front.inquiries[0] else 3600)
        ends = [time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(it)) for it in (start, start + 60)]
        window = {"suggestedWindow": {"start": ends[0], "end": ends[1]}}
        self.reply(200, {"Retry-After": "21600"}, json.dumps(window).encode())

    def forward(self) -> None:
        front = self.server
        if time.time() < front.busy_until:
            problem = {"type": "urn:ietf:params:acme:error:rateLimited", "detail": "come back later"}
            self.reply(429, {"Retry-After": formatdate(front.busy_until, usegmt=True)}, json.dumps(problem).encode())
            return
        if self.path.startswith("/renewal/"):
            self.inform()
            return
        sent = self.rfile.read(int(self.headers.get("Content-Length", "0")))
        tls = ssl.create_default_context(cafile=front.site.acme_certificate[0])
        pebble = HTTPSConnection(front.site.acme_ip, front.site.acme, context=tls)
        # Pebble builds its URLs from `Host`, so they lead here.
        pebble.request(self.command, self.path, sent or None, dict(self.headers))
        response = pebble.getresponse()
        body = response.read()
        pebble.close()
        added: dict[str, Any] = {}
        if self.path == "/dir":
            added["renewalInfo"] = f"https://{self.headers['Host']}/renewal"
        elif self.path == "/order-plz" and response.status == 201:
            order = json.loads(base64.urlsafe_b64decode(json.loads(sent)["payload"] + "=="))
            if "replaces" in order:
                added["replaces"] = order["replaces"]
                front.replaced.append(order["replaces"])
        self.reply(
            response.status, dict(response.headers), json.dumps(json.loads(body) | added).encode() if added else body
        )

    do_GET = do_HEAD = do_POST = forward
