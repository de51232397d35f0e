"""Drives a page in headless Chromium through the DevTools protocol."""

import base64
import json
import os
import socket
import struct
import subprocess
import time
import urllib.request
from pathlib import Path
from types import TracebackType
from typing import Any, Self

PATIENCE_S = 60


class Browser:
    """One page, at a size."""

    def __init__(self, home: Path, width: int, height: int, dark: bool = False) -> None:
        """Starts a browser that keeps everything in `home`."""
        flags = ["--headless=new", "--no-sandbox", "--disable-gpu", "--no-first-run", "--remote-debugging-port=0"]
        flags += [f"--window-size={width},{height}", f"--user-data-dir={home}", "--disable-background-networking"]
        self.process = subprocess.Popen(
            ["chromium", *flags, "about:blank"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )
        port = self._port(home / "DevToolsActivePort")
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/json/list", timeout=PATIENCE_S) as answer:
            page = next(page for page in json.load(answer) if page["type"] == "page")
        path = page["webSocketDebuggerUrl"].split(f":{port}", 1)[1]
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=PATIENCE_S)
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
        self.ask("Emulation.setDeviceMetricsOverride", size)
        scheme = [{"name": "prefers-color-scheme", "value": "dark" if dark else "light"}]
        self.ask("Emulation.setEmulatedMedia", {"features": scheme})

    def _port(self, file: Path) -> int:
        until = time.monotonic() + PATIENCE_S
        while time.monotonic() < until and self.process.poll() is None:
            if file.exists() and (said := file.read_text().splitlines()):
                return int(said[0])
            time.sleep(0.05)
        raise TimeoutError("the browser does not start")

    def __enter__(self) -> Self:
        """Returns the browser, which is closed when the block ends."""
        return self

    def __exit__(self, kind: type[BaseException] | None, why: BaseException | None, at: TracebackType | None) -> None:
        """Kills the browser."""
        self.process.kill()
        self.process.wait()

    def ask(self, method: str, given: dict[str, Any]) -> dict[str, Any]:
        """Calls a DevTools method and returns its result."""
        self.last += 1
        text = json.dumps({"id": self.last, "method": method, "params": given}).encode()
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
        whole = b""
        while True:
            first, length = self.read.read(2)
            if length == 126:
                (length,) = struct.unpack("!H", self.read.read(2))
            elif length == 127:
                (length,) = struct.unpack("!Q", self.read.read(8))
            whole += self.read.read(length)
            if first & 0x80:
                return whole

    def value(self, script: str) -> Any:
        """Evaluates a JavaScript expression on the page."""
        asked = {"expression": script, "returnByValue": True, "awaitPromise": True}
        return self.ask("Runtime.evaluate", asked)["result"].get("value")

    def until(self, script: str) -> None:
        """Waits until a JavaScript expression is truthy."""
        until = time.monotonic() + PATIENCE_S
        while not self.value(script):
            if time.monotonic() > until:
                raise TimeoutError(f"never on the page: {script}\n{self.value('document.body.innerText')}")
            time.sleep(0.05)

    def open(self, address: str) -> None:
        """Opens a page and waits until it is there."""
        self.ask("Page.navigate", {"url": address})
        self.until(f"location.href.startsWith({json.dumps(address)}) && document.readyState === 'complete'")

    def picture(self, file: Path) -> None:
        """Takes a picture of the whole page."""
        taken = self.ask("Page.captureScreenshot", {"captureBeyondViewport": True})
        file.write_bytes(base64.b64decode(taken["data"]))
