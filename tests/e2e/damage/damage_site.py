"""Three nodes that have every kind of file, and a record of all that they have acknowledged."""

import json
import os
import signal
import sys
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial
from http.client import HTTPException
from pathlib import Path
from subprocess import CalledProcessError, TimeoutExpired
from typing import Any, TypeVar

from damage_kinds import files_of, unknown_files
from quorate_harness import BACKUP_KEY, TIMEOUT_S, Failure, Node, form_cluster, free_address, free_port, until

STORES = ["main", "orders"]
# More than a log commits without its WAL.
PUTS_FOR_WAL = 18
# A node may be restarting, or behind its write fence.
TRANSIENT = (OSError, HTTPException, AssertionError, CalledProcessError, TimeoutExpired)
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))
T = TypeVar("T")


def request(method: str, address: str, path: str, body: bytes | None = None, owner: Node | None = None) -> bytes:
    sent = urllib.request.Request(f"http://{address}{path}", body, owner.headers if owner else {}, method=method)
    with OPENER.open(sent, timeout=10) as response:
        return bytes(response.read())


def ask(method: str, node: Node, path: str, body: bytes | None = None) -> bytes:
    """Sends a request to a node's API as its owner."""
    return request(method, node.http, path, body, node)


class Member(Node):
    def __init__(self, binary: Path, data: Path, *flags: object) -> None:
        super().__init__(binary, data, *flags, listen=free_address(), http=free_address())
        port = str(free_port())
        self.app = f"127.0.0.1:{port}"
        self.env = {**os.environ, "QUORATE_PROGRAM_APP_PORT": port, "RUNS": str(data.with_suffix(".runs"))}

    def crash(self) -> None:
        """Kills the node and all that it has started, at one instant."""
        family = [self.process.pid] if self.is_running() else []
        for pid in family:
            with suppress(OSError):
                for children in Path(f"/proc/{pid}/task").glob("*/children"):
                    family += map(int, children.read_text().split())
        for how in (signal.SIGSTOP, signal.SIGKILL):
            for pid in family:
                with suppress(ProcessLookupError):
                    os.kill(pid, how)
        if family:
            self.process.wait()

    def serves_app(self) -> bool:
        with suppress(OSError, HTTPException):
            return bool(request("GET", self.app, "/"))
        return False


class Site:
    """The nodes also mirror the store of a fourth, and take part in rollouts."""

    def __init__(self, binary: Path, root: Path, cleanup: ExitStack) -> None:
        self.root = root
        self.owner = Member(binary, root / "owner")
        flags = ["--apps", "--rollout", root / "rollout.toml"]
        self.nodes = [Member(binary, root / name, *flags) for name in ("alpha", "beta", "gamma")]
        for node in self.nodes:
            node.env = {**(node.env or {}), "QUORATE_MIRROR": "true", "QUORATE_MIRROR_QUOTA": "2GB"}
        for node in (*self.nodes, self.owner):
            cleanup.callback(node.crash)
        self.keys: dict[str, dict[str, str]] = {store: {} for store in STORES}
        self.registry: dict[str, str] = {}
        self.rows: dict[str, str] = {}
        self.blob = os.urandom(1_200_000)
        self.round = 0
        self.members: list[Member] = []

    def wait(self, what: str, condition: Callable[[], T | None]) -> T:
        """Polls `condition`, and gives up at once if a node has exited."""

        def check() -> T | None:
            for node in self.members:
                if not node.is_running():
                    raise RuntimeError(f"{node.data.name} has exited while waiting until {what}")
            return condition()

        return until(what, check, TIMEOUT_S, interval_s=0.1, tolerate=TRANSIENT)

    def do(self, node: Member, *arguments: object, **options: Any) -> None:
        self.wait(f"{arguments} succeeds on {node.data.name}", lambda: [node.output(*arguments, **options)])

    def on_all(self, action: Callable[[Member], object]) -> None:
        with ThreadPoolExecutor() as pool:
            list(pool.map(action, self.nodes))

    def build(self) -> None:
        first, key = self.nodes[0], self.root / "maintainer.nsec"
        maintainer = self.owner.text("rollout", "keys", "new", "--key", key)
        (self.root / "release-1.0.0").write_text("the release")
        (self.root / "rollout.toml").write_text(
            f'network = "test"\nfollow = ["{maintainer}"]\nquorum = 1\n[artifact]\nsource = "release-{{version}}"\n'
            '[action]\nrun = ["/bin/sh", "-c", "echo ran >> $RUNS"]\n'
        )
        for node in (*self.nodes, self.owner):
            node.start()
            self.members.append(node)
        form_cluster(self.nodes)
        self.do(first, "store", "create", "orders")
        self.deploy()
        release = ["--version", "1.0.0", "--artifact", self.root / "release-1.0.0", "--network", "test"]
        self.do(first, "rollout", "sign", "upgrade", *release, "--key", key)
        self.do(self.owner, "put", "blob", "-", input=self.blob)
        self.do(self.owner, "key", "rotate")
        for store in STORES:
            self.do(first, "--store", store, "put", "blob", "-", input=self.blob)
        for node in self.nodes:
            self.do(self.owner, "mirror", "use", node.text("mirror", "token", self.owner.id), "--plaintext")
            self.do(node, "service", "register", "db", "--port", node.http.split(":")[1], "--id", node.data.name)
        self.write()
        self.on_all(lambda node: self.do(node, "backup", "create", *BACKUP_KEY, self.root / f"{node.data.name}.backup"))
        # Otherwise the first case could damage a file in the two seconds before it has a spare copy.
        self.on_all(lambda node: self.do(node, "scrub"))
        self.verify()

    def deploy(self) -> None:
        program = json.dumps([sys.executable, str(Path(__file__).with_name("damage_program.py"))])
        (self.root / "shop.toml").write_text(
            f'name = "shop"\nrun = {program}\nttl = "10s"\nfiles = ["uploads"]\n'
            f'database.main = {{ path = "main.db", copies = 2 }}\n'
        )
        self.do(self.nodes[0], "backup", "disable")
        self.do(self.nodes[0], "app", "apply", self.root / "shop.toml")

    def provoke(self, kind: str, node: Member) -> None:
        """Makes `node` write a kind of file that only a larger history has."""
        if files_of(kind, node.data):
            return
        if kind == "index":
            for n in range(110):
                self.put(node, f"/v1/stores/main/keys/filler/{n}", os.urandom(40_000))
                self.put(node, f"/v1/stores/main/keys/filler/{n}", b"")
        elif kind == "registry-snapshot":
            self.do(node, "reg", "limits", "--history-size", "16MiB")
            # A snapshot is due after 64 MiB.
            for _ in range(175):
                self.put(node, "/v1/registry/keys/filler", os.urandom(400_000))
            self.wait("there is a snapshot", lambda: files_of(kind, node.data))

    def put(self, node: Member, path: str, value: bytes) -> bytes:
        return self.wait(f"{node.data.name} accepts {path}", lambda: ask("PUT", node, path, value))

    def leader(self) -> Member:
        def find() -> Member | None:
            leader = self.nodes[0].json("cluster", "status")["leader"]
            return next((node for node in self.nodes if node.id == leader), None)

        return self.wait("there is a leader", find)

    def primary(self) -> Member:
        return self.wait("the program runs", lambda: next((node for node in self.nodes if node.serves_app()), None))

    def write(self, node: Member | None = None, puts: int = 1) -> None:
        """Writes to everything. A store's write is safe from damage once another node has it."""
        node = node or self.nodes[0]
        self.round += 1
        name, value = str(self.round), f"value-{self.round:06d};" * 20
        for store in STORES:
            for _ in range(puts):
                self.put(node, f"/v1/stores/{store}/keys/k/{name}", value.encode())
            self.keys[store][f"k/{name}"] = value
        self.put(node, f"/v1/registry/keys/k/{name}", value.encode())
        self.registry[f"k/{name}"] = value
        self.put(self.owner, f"/v1/stores/main/keys/k/{name}", value.encode())
        self.wait("a row is committed", lambda: request("PUT", self.primary().app, f"/{name}", value.encode()))
        self.rows[name] = value
        other = next(other for other in self.nodes if other is not node)
        for store in STORES:
            self.wait("a peer has the write", partial(ask, "GET", other, f"/v1/stores/{store}/keys/k/{name}"))

    def switch_over(self, node: Member) -> None:
        """Makes `node` the leader, and moves the program to it or away from it."""
        self.do(node, "cluster", "transfer-leader", node.id)
        to = node if self.primary() is not node else next(other for other in self.nodes if other is not node)
        self.wait(f"the program moves to {to.data.name}", lambda: self.move(to))

    def move(self, to: Member) -> bool:
        to.run("app", "move", "shop", to.id)
        return until("the program answers", to.serves_app, 5)

    def verify(self) -> None:
        """Checks that every node has all that was acknowledged, and needs no operator."""
        rows, uploads = self.wait("the program answers", lambda: json.loads(request("GET", self.primary().app, "/")))
        for what, found in (("rows", rows), ("uploads", uploads)):
            if wrong := [name for name in {*found, *self.rows} if found.get(name) != self.rows.get(name)]:
                raise Failure(f"these {what} are lost or altered: {wrong}")
        self.on_all(lambda node: self.wait(f"{node.data.name} is whole", partial(self.is_whole, node)))

    def is_whole(self, node: Member) -> bool:
        def listed(*command: str) -> dict[str, str]:
            return {item["key"]: item["value"] for item in node.documents(*command, "k/") if "key" in item}

        problems = [it for it in json.loads(ask("GET", node, "/v1/doctor")) if it["warning"] or not it["ok"]]
        assert not problems, problems
        for store in STORES:
            assert listed("--store", store, "list") == self.keys[store], f"the store {store} differs"
            assert ask("GET", node, f"/v1/stores/{store}/keys/blob"), "the blob is missing"
        assert listed("reg", "list", "--local") == self.registry, "the registry differs"
        assert node.data.with_suffix(".runs").read_text() == "ran\n", "the release has not run exactly once"
        assert not node.json("rollout", "status")["held"], "rollouts are paused"
        assert not unknown_files(node.data), f"no row declares these files: {unknown_files(node.data)}"
        return True

    def verify_own(self, node: Member) -> None:
        """Checks what only `node` has, and the copies that it holds for others."""

        def check() -> bool:
            assert node.text("id") == node.id, "it has another identity"
            assert node.json("status").get("backup", {}).get("last"), "it has forgotten its backup"
            assert node.data.name in (node.data / "services.json").read_text(), "it has forgotten its service"
            assert self.owner.id[:10] in node.run("mirror", "token", "--list"), "it has forgotten its token"
            for store, kind in zip(STORES, ("blob", "store-blob"), strict=True):
                assert node.output("--store", store, "get", "blob") == self.blob, "the blob is altered"
                assert self.blob in [(node.data / name).read_bytes() for name in files_of(kind, node.data)], kind
            mirrored = [(node.data / name).read_bytes() for name in files_of("mirrored-blob", node.data)]
            assert self.blob in mirrored, "the mirror lacks the blob"
            return self.owner.succeeds("sync", node.id)

        self.wait(f"{node.data.name} has its own state", check)
