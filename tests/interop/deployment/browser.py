"""Drives a page in headless Chromium through the DevTools protocol."""

import base64
import json
import os
import socket
import struct
import urllib.request
from pathlib import Path
from typing import Any

from quorate_harness import TIMEOUT_S, Failure, Process, until


class Browser(Process):
    """One page, at a size."""

    def __init__(self, home: Path, width: int, height: int, dark: bool = False) -> None:
        """Starts a browser that keeps everything in `home`."""
        super().__init__(home.with_suffix(".log"))
        flags = ["--headless=new", "--no-sandbox", "--disable-gpu", "--no-first-run", "--remote-debugging-port=0"]
        flags += [f"--window-size={width},{height}", f"--user-data-dir={home}", "--disable-background-networking"]
        self.spawn("chromium", *flags, "about:blank")
        port = self._port(home / "DevToolsActivePort")
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/json/list", timeout=TIMEOUT_S) as answer:
            page = next(page for page in json.load(answer) if page["type"] == "page")
        path = page["webSocketDebuggerUrl"].split(f":{port}", 1)[1]
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=TIMEOUT_S)
        key = base64.b64encode(os.urandom(16)).decode()
        head = f"GET {path} HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
        self.socket.sendall(f"{head}Sec-WebSocket-Key: {key}\r\nSec-WebSocket-Version: 13\r\n\r\n".encode())
        self.read = self.socket.makefile("rb")
        while self.read.readline().strip():
            pass
        self.last = 0
        self.emulate(width, height, dark)

    def emulate(self, width: int, height: int, dark: bool) -> None:
        """Changes the screen's size and colour scheme."""
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600}
        self.call("Emulation.setDeviceMetricsOverride", size)
        scheme = [{"name": "prefers-color-scheme", "value": "dark" if dark else "light"}]
        self.call("Emulation.setEmulatedMedia", {"features": scheme})

    def _port(self, file: Path) -> int:
        lines = until("the browser starts", lambda: file.read_text().splitlines(), tolerate=(FileNotFoundError,))
        return int(lines[0])

    def __exit__(self, *_: object) -> None:
        """Kills the browser."""
        self.kill()

    def call(self, method: str, parameters: dict[str, Any]) -> dict[str, Any]:
        """Calls a DevTools method and returns its result."""
        self.last += 1
        text = json.dumps({"id": self.last, "method": method, "params": parameters}).encode()
        length = struct.pack("!BB", 0x81, 0xFE) + struct.pack("!H", len(text))
        if len(text) < 126:
            length = struct.pack("!BB", 0x81, 0x80 | len(text))
        # A mask of zeros changes nothing.
        self.socket.sendall(length + bytes(4) + text)
        while True:
            answer = json.loads(self._message())
            if answer.get("id") == self.last:
                if "error" in answer:
                    raise RuntimeError(f"{method}: {answer['error']}")
                result: dict[str, Any] = answer["result"]
                return result

    def _message(self) -> bytes:
        message = b""
        while True:
            first, length = self.read.read(2)
            if length == 126:
                (length,) = struct.unpack("!H", self.read.read(2))
            elif length == 127:
                (length,) = struct.unpack("!Q", self.read.read(8))
            message += self.read.read(length)
            if first & 0x80:
                return message

    def value(self, script: str) -> Any:
        """Evaluates a JavaScript expression on the page."""
        parameters = {"expression": script, "returnByValue": True, "awaitPromise": True}
        return self.call("Runtime.evaluate", parameters)["result"].get("value")

    def until(self, script: str) -> None:
        """Waits until a JavaScript expression is truthy."""
        try:
            until(script, lambda: self.value(script))
        except Failure as failure:
            failure.add_note(f"the page shows: {self.value('document.body.innerText')}")
            raise

    def open(self, address: str) -> None:
        """Opens a page and waits until it is there."""
        self.call("Page.navigate", {"url": address})
        self.until(f"location.href.startsWith({json.dumps(address)}) && document.readyState === 'complete'")

    def sign_in(self, link: str) -> None:
        """Follows a link of `quorate console`."""
        self.call("Page.navigate", {"url": link})
        self.until("location.protocol === 'http:' && sessionStorage.length > 0")

    def picture(self, file: Path) -> None:
        """Takes a picture of the whole page."""
        taken = self.call("Page.captureScreenshot", {"captureBeyondViewport": True})
        file.write_bytes(base64.b64decode(taken["data"]))
