"""Real nodes on loopback, for the backup drill and the backup benchmark."""

import json
import os
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any


def until(what: str, holds: Callable[[], object], seconds: float = 90) -> None:
    deadline = time.monotonic() + seconds
    while not holds():
        if time.monotonic() > deadline:
            raise SystemExit(f"FAILED: timed out waiting until {what}")
        time.sleep(0.1)


class Node:
    def __init__(self, binary: Path, data: Path) -> None:
        self.binary, self.data = binary, data
        self.process: subprocess.Popen[bytes] | None = None
        self.http = ""

    def command(self, *args: str) -> list[str]:
        return [str(self.binary), "--data", str(self.data), *args]

    def up(self, *args: str) -> None:
        command = self.command("--json", "up", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", *args)
        with open(f"{self.data}.log", "ab") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log)
        assert self.process.stdout
        self.http = json.loads(self.process.stdout.readline())["http"]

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
