"""An S3 server on loopback, for the drills."""

import os
from contextlib import ExitStack
from pathlib import Path

from quorate_harness import Process, accepts_connections, free_port, until


def serve_s3(rclone: str, root: Path, cleanup: ExitStack) -> None:
    (root / "s3/backups").mkdir(parents=True)
    port = free_port()
    server = cleanup.enter_context(Process(root / "s3.log"))
    server.spawn(rclone, "serve", "s3", "-q", "--addr", f"127.0.0.1:{port}", "--auth-key", "drill,secret", root / "s3")
    os.environ.update(AWS_ACCESS_KEY_ID="drill", AWS_SECRET_ACCESS_KEY="secret", NO_PROXY="127.0.0.1")
    os.environ["AWS_ENDPOINT_URL"] = f"http://127.0.0.1:{port}"
    until("the S3 server listens", lambda: accepts_connections(port))
