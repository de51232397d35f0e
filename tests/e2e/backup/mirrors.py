"""A disaster drill for mirrors: mirrors.py QUORATE [RCLONE]

Every owner goes away, and a new member reads each store and its blobs from the mirror: first from a mirror's disk,
then from its backup, and then, with rclone, from a replacement mirror that has only the bucket. The bucket fails,
throttles and returns damaged objects meanwhile.
BLOB_MB sets the size of the large blob, and KEEP a directory in which the files remain.
"""

import hashlib
import http.client
import os
import random
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from quorate_harness import TIMEOUT_S, Node, free_address, until
from s3 import serve_s3

BLOB_MB = int(os.environ.get("BLOB_MB", "24"))
TRANSFER_TIMEOUT_S = TIMEOUT_S + BLOB_MB
MARKER = b"attack-at-dawn"
STORES = ["main", "orders", "photos"]
TERMS = ["--quota", "8GB", "--owner-quota", "4GB"]


class FaultyProxy(BaseHTTPRequestHandler):
    """Forwards to the S3 server. `fault` is "down", "throttle", "damage" or empty."""

    protocol_version = "HTTP/1.1"
    upstream, fault, injected = "", "", 0
    rng = random.Random(1)

    def forward(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", "0")))
        if self.fault == "down" or self.fault == "throttle" and self.rng.random() < 0.3:
            FaultyProxy.injected += 1
            self.reply(503, [], b"<Error><Code>SlowDown</Code></Error>")
            return
        connection = http.client.HTTPConnection(self.upstream)
        connection.request(self.command, self.path, body, dict(self.headers))
        response = connection.getresponse()
        content = bytearray(response.read())
        connection.close()
        if self.fault == "damage" and self.command == "GET" and "/blocks/" in self.path and response.status == 200:
            FaultyProxy.injected += 1
            content[-1] ^= 1
        self.reply(response.status, response.getheaders(), bytes(content))

    def reply(self, status: int, headers: list[tuple[str, str]], body: bytes) -> None:
        self.send_response(status)
        for name, value in headers:
            if name.lower() not in ("content-length", "transfer-encoding"):
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        with suppress(ConnectionError):  # The mirror may have stopped.
            self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        pass

    do_GET = do_PUT = do_POST = do_DELETE = forward


def digest_of(node: Node, store: str, key: str) -> str | None:
    with subprocess.Popen(node.command("--store", store, "get", key), stdout=subprocess.PIPE) as get:
        assert get.stdout
        digest = hashlib.sha256()
        while piece := get.stdout.read(1 << 20):
            digest.update(piece)
    return None if get.returncode else digest.hexdigest()


class Drill:
    def __init__(self, binary: Path, root: Path, cleanup: ExitStack) -> None:
        self.binary, self.root, self.cleanup = binary, root, cleanup
        self.digests: dict[tuple[str, str], str] = {}
        root.mkdir(exist_ok=True)
        self.owner = self.node("owner")
        self.owner.start()
        self.owner.run("store", "seal", "--newcomers-read", "all")
        for store in STORES[1:]:
            self.owner.run("store", "create", store)
        for store in STORES:
            self.put(store, "note", MARKER + store.encode())
            self.put(store, "scan", MARKER * 200_000)
        self.put("photos", "copy of scan", MARKER * 200_000)
        self.put("photos", "film", (MARKER + os.urandom(1_000_000 - len(MARKER))) * BLOB_MB)

    def node(self, name: str) -> Node:
        node = Node(self.binary, self.root / name, listen=free_address())
        node.timeout_s = TRANSFER_TIMEOUT_S
        return self.cleanup.enter_context(node)

    def put(self, store: str, key: str, value: bytes) -> None:
        self.owner.run("--store", store, "put", key, "-", input=value)
        self.digests[store, key] = hashlib.sha256(value).hexdigest()

    def use(self, name: str, *flags: str) -> Node:
        mirror = self.node(name)
        mirror.start(*TERMS, *flags, subcommand="mirror serve")
        mirror.run("mirror", "trust", self.owner.id)
        self.owner.run("mirror", "use", f"{mirror.id}@{mirror.address}", "--all-stores")
        return mirror

    def until_mirrored(self, mirror: Node) -> None:
        def has_everything() -> bool:
            self.owner.run("mirror", "renew")
            lines = self.owner.documents("mirror", "list")
            side = next(side for side in lines if side["mirror"] == mirror.id)
            copies = {"main": side} | {store["name"]: store for store in side.get("stores", [])}
            return all(
                (copy := copies.get(store, {})).get("entries") == self.owner.json("--store", store, "status")["entries"]
                and (blobs := copy.get("blobs") or {}).get("stored", 0) >= 1 + (store == "photos")
                and blobs["stored"] == blobs["listed"]
                for store in STORES
            )

        until("the mirror has every store and blob", has_everything, TRANSFER_TIMEOUT_S)

    def invite(self, name: str) -> tuple[Node, str]:
        newcomer = self.node(name)
        node_id = newcomer.text("id")
        ticket = self.owner.text("invite", node_id)
        until(
            "each store admits it",
            lambda: all(node_id in self.owner.text("--store", s, "status", "--json") for s in STORES),
        )
        return newcomer, ticket

    def read_everything(self, newcomer: Node) -> None:
        until(
            "each store arrives",
            lambda: all(newcomer.succeeds("--store", s, "get", "note") for s in STORES),
        )
        started = time.monotonic()
        for (store, key), digest in self.digests.items():
            assert digest_of(newcomer, store, key) == digest, (store, key)
        print(f"  a new member read {len(self.digests)} values in {time.monotonic() - started:.1f} s")


def assert_no_plaintext(directory: Path, least_bytes: int) -> None:
    total = sum(path.stat().st_size for path in directory.rglob("*") if path.is_file())
    assert least_bytes <= total < least_bytes * 1.1 + 30e6, f"{directory} has {total} bytes"
    found = subprocess.run(["grep", "-rlaF", "-D", "skip", "-e", MARKER, "-e", "copy of scan", directory], check=False)
    assert found.returncode == 1, f"plaintext in {directory}"


def on_disk(drill: Drill) -> None:
    mirror = drill.use("mirror")
    drill.until_mirrored(mirror)
    newcomer, ticket = drill.invite("newcomer")
    drill.until_mirrored(mirror)
    audits = drill.owner.text("mirror", "audit")
    assert audits.count("last audit: passed") == len(STORES), audits
    drill.owner.stop()
    mirror.stop()
    mirror.start(*TERMS, subcommand="mirror serve")
    newcomer.start()
    newcomer.run("join", ticket)
    drill.read_everything(newcomer)
    assert_no_plaintext(mirror.data, BLOB_MB * 1_000_000)


def lose_all_but_the_key(mirror: Node) -> None:
    key = (mirror.data / "identity.key").read_bytes()
    shutil.rmtree(mirror.data)
    mirror.data.mkdir(mode=0o700)
    (mirror.data / "identity.key").touch(mode=0o600)
    (mirror.data / "identity.key").write_bytes(key)


def of_an_owner_with_two_mirrors(drill: Drill) -> None:
    mirrors = [drill.use("first"), drill.use("second")]
    for mirror in mirrors:
        drill.until_mirrored(mirror)
    drill.owner.stop()
    lose_all_but_the_key(drill.owner)
    drill.owner.start()
    drill.owner.run("mirror", "use", f"{mirror.id}@{mirror.address}", "--all-stores")
    drill.read_everything(drill.owner)


def grants_of(mirror: Node) -> object:
    lines = mirror.documents("mirror", "status")
    leases = {
        it["store"]: [lease["owner"] for lease in it["leases"] if lease["left_ms"]] for it in lines if "leases" in it
    }
    return lines[0]["trusted"], mirror.documents("mirror", "token", "--list"), leases


def from_a_backup(drill: Drill) -> None:
    mirror = drill.use("mirror")
    backup = drill.root / "backup"
    assert not mirror.succeeds("mirror", "backup", backup), "the folder may be on a disk that is not mounted"
    assert not mirror.succeeds("mirror", "backup", mirror.data / "mirrored")
    backup.mkdir()
    drill.until_mirrored(mirror)
    mirror.run("mirror", "backup", backup)
    assert str(backup) in mirror.text("status")
    mirror.stop()
    earlier = shutil.copytree(mirror.data, backup.with_name("earlier"))
    mirror.start(*TERMS, subcommand="mirror serve")
    for kind in ("segments", "blocks"):
        for file in backup.glob(f"{kind}/*/*/*"):
            os.truncate(file, file.stat().st_size // 2)
    drill.put("orders", "after the first backup", MARKER * 300_000)
    newcomer, ticket = drill.invite("newcomer")
    stranger = drill.node("stranger").start()
    revoked = mirror.text("mirror", "token", stranger.id)
    mirror.run("mirror", "token", stranger.id, "--revoke")
    mirror.run("mirror", "token", newcomer.text("id"))
    drill.until_mirrored(mirror)
    until("the backup has the new blob", lambda: mirror.json("mirror", "backup", backup)["blobs"] == 6)
    grants = grants_of(mirror)
    drill.owner.stop()
    mirror.stop()
    assert_no_plaintext(backup, BLOB_MB * 1_000_000)

    shutil.rmtree(mirror.data)
    earlier.rename(mirror.data)
    mirror.start(*TERMS, subcommand="mirror serve")
    assert b"a newer state" in mirror.attempt("mirror", "backup", backup).stderr
    mirror.stop()

    lose_all_but_the_key(mirror)
    mirror.start(*TERMS, subcommand="mirror serve")
    assert b"another data directory" in mirror.attempt("mirror", "backup", backup).stderr
    mirror.stop()

    lose_all_but_the_key(mirror)
    mirror.start(*TERMS, "--bucket", str(backup), subcommand="mirror serve")
    mirror.stop()
    refusal = mirror.attempt("mirror", "serve", "--listen", mirror.address, "--http", "off").stderr
    assert f"keeps its blobs in {backup}".encode() in refusal, refusal
    mirror.start(*TERMS, "--bucket", str(backup), subcommand="mirror serve")
    assert grants_of(mirror) == grants, (grants_of(mirror), grants)
    assert b"revoked" in stranger.attempt("mirror", "use", revoked, "--plaintext").stderr
    newcomer.start()
    newcomer.run("join", ticket)
    drill.read_everything(newcomer)


def after_a_rollback(drill: Drill) -> None:
    bucket = drill.root / "bucket"
    (bucket / "admissions").mkdir(parents=True)
    flags = [*TERMS, "--bucket", str(bucket)]
    mirror = drill.use("mirror", "--bucket", str(bucket))
    drill.until_mirrored(mirror)
    mirror.stop()
    earlier = shutil.copytree(mirror.data, drill.root / "earlier")
    mirror.start(*flags, subcommand="mirror serve")
    drill.put("orders", "after the copy", MARKER * 300_000)
    newcomer, ticket = drill.invite("newcomer")
    until("the bucket has the new blob", lambda: len(list(bucket.glob("blobs/*/*"))) == 6, TRANSFER_TIMEOUT_S)
    drill.until_mirrored(mirror)
    drill.owner.stop()
    mirror.stop()

    shutil.rmtree(mirror.data)
    earlier.rename(mirror.data)
    started = time.time()
    mirror.start(*flags, subcommand="mirror serve")
    mirror.run("scrub")
    until("it uploads", lambda: all(it.stat().st_mtime > started for it in bucket.glob("inventories/*/*")))
    mirror.stop()

    lose_all_but_the_key(mirror)
    mirror.start(*flags, subcommand="mirror serve")
    newcomer.start()
    newcomer.run("join", ticket)
    drill.read_everything(newcomer)


def in_a_bucket(drill: Drill, bucket: Path) -> None:
    flags = ["--bucket", "s3://backups/mirrors"]
    FaultyProxy.fault = "throttle"
    mirror = drill.use("mirror", *flags)
    drill.until_mirrored(mirror)
    assert FaultyProxy.injected, "no request was throttled"

    def bucket_status() -> dict[str, object]:
        return dict(next(line["bucket"] for line in mirror.documents("mirror", "status") if "bucket" in line))

    FaultyProxy.fault = "down"
    drill.put("orders", "during the outage", b"kept")
    until("the outage is reported", lambda: bucket_status()["error"])
    assert b"bucket" in mirror.attempt("doctor").stdout
    mirror.stop()
    (mirror.data / "mirrored/adopted").unlink()  # As if the bucket had just been added.
    mirror.start(*TERMS, *flags, subcommand="mirror serve")
    # The mirror must notice that its logs have left the bucket.
    subprocess.run(
        [
            sys.argv[2],
            "delete",
            "-q",
            f":s3,env_auth,provider=Other,endpoint='http://{FaultyProxy.upstream}':backups/mirrors/segments",
        ],
        check=True,
    )
    FaultyProxy.fault = ""

    # A second mirror of the bucket stores no blob twice, as the size below shows.
    second = drill.node("second")
    second.start(*TERMS, *flags, subcommand="mirror serve")
    shared = [{"owner": drill.owner.id, "mirror": mirror.id}]
    until("the trust is shared", lambda: second.documents("mirror", "status")[0].get("shared") == shared)
    drill.owner.run("mirror", "use", f"{second.id}@{second.address}", "--all-stores")
    assert "is still admitted" in second.text("mirror", "trust", drill.owner.id, "--remove")
    drill.until_mirrored(second)
    (drill.root / "backup").mkdir()
    second.run("mirror", "backup", drill.root / "backup")
    assert (drill.root / "backup/admissions" / mirror.id).exists(), "the backup lacks the shared trust"
    newcomer, ticket = drill.invite("newcomer")
    drill.until_mirrored(mirror)
    drill.owner.stop()
    second.stop()
    grants = grants_of(mirror)
    mirror.stop()
    assert_no_plaintext(bucket, BLOB_MB * 1_000_000)

    lose_all_but_the_key(mirror)
    FaultyProxy.fault = "damage"
    mirror.start(*TERMS, *flags, subcommand="mirror serve")
    assert grants_of(mirror) == grants, (grants_of(mirror), grants)
    newcomer.start()
    newcomer.run("join", ticket)
    until("the damage is reported", lambda: bucket_status()["damaged"])
    FaultyProxy.fault = ""
    until("the blobs are served again", lambda: all(digest_of(newcomer, store, "scan") for store in STORES))
    drill.read_everything(newcomer)


def main() -> None:
    binary = Path(sys.argv[1]).resolve()
    with ExitStack() as cleanup:
        root = Path(os.environ.get("KEEP") or cleanup.enter_context(tempfile.TemporaryDirectory()))
        print("a mirror on disk")
        with ExitStack() as nodes:
            on_disk(Drill(binary, root / "disk", nodes))
        print("a mirror from its backup")
        with ExitStack() as nodes:
            from_a_backup(Drill(binary, root / "backup", nodes))
        print("a mirror whose disk was rolled back")
        with ExitStack() as nodes:
            after_a_rollback(Drill(binary, root / "rollback", nodes))
        print("an owner with two mirrors that has lost its disk")
        with ExitStack() as nodes:
            of_an_owner_with_two_mirrors(Drill(binary, root / "owner", nodes))
        if len(sys.argv) < 3:
            print("NOT RUN: a mirror with a bucket, which needs rclone 1.65 or later")
            return
        print("a mirror with a bucket")
        serve_s3(sys.argv[2], root, cleanup)
        FaultyProxy.upstream = os.environ["AWS_ENDPOINT_URL"].removeprefix("http://")
        proxy = ThreadingHTTPServer(("127.0.0.1", 0), FaultyProxy)
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        os.environ["AWS_ENDPOINT_URL"] = f"http://127.0.0.1:{proxy.server_port}"
        in_a_bucket(Drill(binary, root / "bucket", cleanup), root / "s3")


main()
