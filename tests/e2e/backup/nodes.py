"""Real nodes on loopback, and an S3 server, for the drills and the backup benchmark."""

import json
import os
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any


def until(what: str, holds: Callable[[], object], seconds: float = 90) -> None:
    deadline = time.monotonic() + seconds
    while not holds():
        if time.monotonic() > deadline:
            raise SystemExit(f"FAILED: timed out waiting until {what}")
        time.sleep(0.1)


def serve_s3(rclone: str, root: Path, cleanup: ExitStack) -> None:
    (root / "s3/backups").mkdir(parents=True)
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    command = [rclone, "serve", "s3", "-q", "--addr", f"127.0.0.1:{port}", "--auth-key", "drill,secret", f"{root}/s3"]
    server = cleanup.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL))
    cleanup.callback(server.terminate)
    os.environ.update(AWS_ACCESS_KEY_ID="drill", AWS_SECRET_ACCESS_KEY="secret", NO_PROXY="127.0.0.1")
    os.environ["AWS_ENDPOINT_URL"] = f"http://127.0.0.1:{port}"

    def listens() -> bool:
        with socket.socket() as client:
            return client.connect_ex(("127.0.0.1", port)) == 0

    until("the S3 server listens", listens)


class Node:
    def __init__(self, binary: Path, data: Path) -> None:
        self.binary, self.data = binary, data
        self.process: subprocess.Popen[bytes] | None = None
        self.http = self.id = self.listens = ""

    def command(self, *args: str) -> list[str]:
        return [str(self.binary), "--data", str(self.data), *args]

    def up(self, *args: str, start: str = "up", listen: str = "127.0.0.1:0") -> None:
        command = self.command("--json", *start.split(), "--listen", listen, "--http", "127.0.0.1:0", *args)
        with open(f"{self.data}.log", "ab") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log)
        assert self.process.stdout
        banner = json.loads(self.process.stdout.readline())
        self.http, self.id, self.listens = banner["http"], banner["node"], banner["listens"]

    def stop(self) -> None:
        if self.process:
            self.process.terminate()
            self.process.wait()
            self.process = None

    def attempt(self, *args: str, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
        return subprocess.run(self.command(*args), input=stdin, capture_output=True, check=False, env=os.environ)

    def run(self, *args: str, stdin: bytes = b"") -> bytes:
        done = self.attempt(*args, stdin=stdin)
        if done.returncode:
            raise SystemExit(f"FAILED on {self.data.name}: quorate {' '.join(args)}: {done.stdout + done.stderr!r}")
        return done.stdout

    def text(self, *args: str) -> str:
        return self.run(*args).decode().strip()

    def json(self, *args: str) -> Any:
        return json.loads(self.run("--json", *args).splitlines()[-1])

    def lines(self, *args: str) -> list[Any]:
        return [json.loads(line) for line in self.run("--json", *args).splitlines()]
