"""Nodes on loopback that each have a real container engine, and a registry. Imported by `images.py`."""

import io
import os
import socket
import socketserver
import tarfile
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from quorate_harness import Node, Process, accepts_connections, engines, free_address, free_port, require, until

PROGRAM = '["/busybox", "sh", "-c", "/busybox cat /version; exec /busybox sleep 9999"]'


class Registry(Process):
    """A registry without TLS or logins."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory / "registry.log")
        self._port = free_port()
        self.address = f"127.0.0.1:{self._port}"
        self._settings = directory / "registry.yml"
        storage = f"storage: {{filesystem: {{rootdirectory: {directory}/registry}}}}"
        self._settings.write_text(f"version: 0.1\n{storage}\nhttp: {{addr: '{self.address}'}}\n")

    def start(self) -> None:
        self.spawn("docker-registry", "serve", self._settings)
        until("the registry listens", lambda: accepts_connections(self._port))


class Engine(engines.Engine):
    """It trusts the registry, and builds the tests' images. Its containers use the host's network."""

    def __init__(self, kind: str, home: Path, registry: Registry) -> None:
        super().__init__(kind, home, insecure_registry=registry.address)

    def build(self, name: str, version: str, padding_bytes: int = 0) -> str:
        """Makes an image whose program prints `version`, and returns its ID."""
        files = {
            "busybox": Path(require("busybox", "busybox-static")).read_bytes(),
            "version": f"version {version}\n".encode(),
            "padding": os.urandom(padding_bytes),
        }
        layer = io.BytesIO()
        with tarfile.open(fileobj=layer, mode="w") as archive:
            for path, contents in files.items():
                entry = tarfile.TarInfo(path)
                entry.size = len(contents)
                entry.mode = 0o755
                archive.addfile(entry, io.BytesIO(contents))
        self.run("import", "--change", f"CMD {PROGRAM}", "-", name, input=layer.getvalue())
        return self._id_of(name)

    def derive(self, name: str, base: str, version: str) -> str:
        """Like `build`, but adds a layer to `base` with the engine's builder, in that one's own format."""
        context = self.home / "context"
        context.mkdir(exist_ok=True)
        (context / "version").write_text(f"version {version}\n")
        (context / "Dockerfile").write_text(f"FROM {base}\nCOPY version /version\n")
        self.run("build", "--network=none", "--tag", name, context)
        return self._id_of(name)

    def _id_of(self, name: str) -> str:
        return self.run("image", "inspect", "--format={{.Id}}", name).removeprefix("sha256:")

    def ids(self) -> set[str]:
        """Returns the IDs of all images."""
        listed = self.run("images", "--all", "--quiet", "--no-trunc").split()
        return {it.removeprefix("sha256:") for it in listed}


class SlowExport(socketserver.ThreadingUnixStreamServer):
    """A proxy that makes an engine act like podman with a large image: it finds no image during the first export."""

    EXPORT_S = 20
    # Lookups take turns, so one node's export begins during another's lookup.
    LOOKUP_S = 0.3
    daemon_threads = True

    def __init__(self, engine: Engine) -> None:
        self._engine = str(engine.socket)
        self._turn = threading.Lock()
        self.busy_until = 0.0
        self.url = f"{engine.url}-slow"
        super().__init__(f"{self._engine}-slow", socketserver.BaseRequestHandler)
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def finish_request(self, request: Any, client_address: Any) -> None:
        line = request.recv(4096, socket.MSG_PEEK).partition(b"\r")[0]
        if b"/get " in line:
            self.busy_until = self.busy_until or time.monotonic() + self.EXPORT_S
        elif b"/images/" in line:
            with self._turn:
                time.sleep(self.LOOKUP_S)
        if b"/images/" in line:
            time.sleep(max(0, self.busy_until - time.monotonic()))
        with socket.socket(socket.AF_UNIX) as engine:
            engine.connect(self._engine)
            threading.Thread(target=self._pipe, args=(request, engine), daemon=True).start()
            self._pipe(engine, request)

    @staticmethod
    def _pipe(source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(1 << 16):
                sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)


class Host(Node):
    """A node that runs applications with `engine`."""

    def __init__(self, binary: Path, data: Path, engine: Engine) -> None:
        super().__init__(binary, data, "--apps", listen=free_address())
        self.engine = engine
        self.env = os.environ | {"DOCKER_HOST": engine.url, "DOCKER_CONFIG": str(data)}

    def apply(self, image: str, app: str = "shop") -> str:
        """Applies a definition, and returns all that the command has printed."""
        definition = f'name = "{app}"\nimage = "{image}"\nstop_within = "1s"\n'
        done = self.attempt("app", "apply", "-", input=definition)
        return f"exit {done.returncode}: {done.stdout.decode()}{done.stderr.decode()}"

    def running_version(self, app: str = "shop") -> str | None:
        """Returns the version of the application's container on this machine, if there is one."""
        for container in self.engine.run("ps", "--quiet", f"--filter=label=quorate.app={app}").split():
            return self.engine.run("logs", container).removeprefix("version ")
        return None
