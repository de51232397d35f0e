"""An S3 server in memory, whose requests a test can hold back and whose clock it can set."""

import ssl
import threading
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, unquote, urlsplit

from quorate_harness import TIMEOUT_S


class Hold:
    """Keeps requests from taking effect until it is released, as a slow network does."""

    def __init__(self, method: str, directory: str) -> None:
        self.wanted = (method, directory)
        self.is_catching = True
        self.reached = threading.Event()
        self.released = threading.Event()
        self.threads: list[threading.Thread] = []

    def wait(self) -> None:
        """Waits for the first request, and lets later ones pass."""
        assert self.reached.wait(TIMEOUT_S), f"no request {self.wanted}"
        self.is_catching = False

    def release(self) -> None:
        self.released.set()
        for thread in self.threads:
            thread.join(TIMEOUT_S)


class MemoryS3(ThreadingHTTPServer):
    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"http{'s' if tls else ''}://127.0.0.1:{self.server_port}"
        self.objects: dict[str, tuple[bytes, datetime]] = {}
        self.now = datetime(2030, 1, 1, tzinfo=UTC)
        self.holds: list[Hold] = []
        # Returns the status with which to refuse a request, given its method and its key.
        self.refusal: Callable[[str, str], int | None] = lambda _method, _key: None
        self.authorization = ""
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def hold(self, method: str, directory: str) -> Hold:
        self.holds.append(Hold(method, directory))
        return self.holds[-1]

    def expire_locks(self) -> None:
        self.now += timedelta(hours=1)

    def names(self, prefix: str) -> list[str]:
        return sorted(key for key in list(self.objects) if key.startswith(prefix))


class Handler(BaseHTTPRequestHandler):
    server: MemoryS3

    def log_message(self, format: str, *args: object) -> None:
        pass

    def answer(self, status: int, body: bytes = b"") -> None:
        # The client may have been killed.
        with suppress(ConnectionError):
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.send_header("ETag", '"0"')
            self.send_header("Last-Modified", "Tue, 01 Jan 2030 00:00:00 GMT")
            self.end_headers()
            self.wfile.write(body)

    def listing(self, prefix: str) -> bytes:
        rows = [
            f"<Contents><Key>{key}</Key><LastModified>{at.isoformat()}</LastModified><Size>{len(body)}</Size></Contents>"
            for key, (body, at) in list(self.server.objects.items())
            if key.startswith(prefix)
        ]
        return f"<ListBucketResult>{''.join(rows)}</ListBucketResult>".encode()

    def respond(self) -> None:
        s3 = self.server
        url = urlsplit(self.path)
        key = unquote(url.path).removeprefix("/bucket").lstrip("/")
        body = self.rfile.read(int(self.headers["Content-Length"] or 0))
        s3.authorization = self.headers["Authorization"]
        for hold in s3.holds:
            if hold.is_catching and hold.wanted == (self.command, key.partition("/")[0]):
                hold.threads.append(threading.current_thread())
                hold.reached.set()
                hold.released.wait()
        if status := s3.refusal(self.command, key):
            self.answer(status)
        elif not key:
            self.answer(200, self.listing(parse_qs(url.query)["prefix"][0]))
        elif self.command == "PUT":
            s3.objects[key] = (body, s3.now)
            self.answer(200)
        elif self.command == "DELETE":
            s3.objects.pop(key, None)
            self.answer(204)
        elif found := s3.objects.get(key):
            self.answer(200, found[0])
        else:
            self.answer(404)

    do_GET = do_PUT = do_DELETE = respond
