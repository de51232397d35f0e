#!/usr/bin/env python3
"""Clusters on loopback back up to a mock S3, are destroyed, and come back in new ones with one command.

cargo xtask python tests/e2e/backup/comeback.py BINARY [disaster | interruptions | rehearsal | one_app | file | setup]...
"""

import json
import os
import re
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from datetime import UTC, datetime
from itertools import pairwise
from pathlib import Path
from typing import Any

from memory_s3 import MemoryS3
from quorate_harness import TIMEOUT_S, Node, form_cluster, free_address, free_port, until
from quorate_harness.namespaces import isolate_mounts
from quorate_harness.process import attempt

LOCATION = "s3://bucket/prod"
PATIENCE_S = 180
MAX_LOSS_S = 5
HAS_VOLUMES = os.geteuid() == 0 and Path("/dev/fuse").exists()

# Adds ten rows a second to its database or its volume. Each start writes a journal outside the cluster: what it has
# found, and then each row once that is durable.
PROGRAM = """
import json, os, sqlite3, sys, time
env = os.environ
if "QUORATE_VOLUME_DATA" in env:
    file = open(env["QUORATE_VOLUME_DATA"] + "/rows", "a+b", buffering=0)
    row = file.tell() // 8
    def add():
        file.write(b"%7d\\n" % row)
        os.fsync(file.fileno())
else:
    db = sqlite3.connect(env["QUORATE_DATABASE_MAIN"], timeout=60)
    db.executescript("pragma journal_mode=wal; create table if not exists orders(id integer primary key)")
    row = db.execute("select count(*) from orders").fetchone()[0]
    def add():
        with db:
            db.execute("insert into orders values (?)", [row])
journal = open(f"{sys.argv[1]}.{time.time_ns()}.journal", "w", buffering=1)
print(json.dumps({"found": row, "token": int(env["QUORATE_TOKEN"]), "password": env["PASSWORD"]}), file=journal)
while True:
    row += 1
    add()
    print(json.dumps([row, time.time()]), file=journal)
    time.sleep(0.1)
"""


@dataclass
class Start:
    """One start of a program."""

    path: Path

    def lines(self) -> list[Any]:
        return [json.loads(line) for line in self.path.read_text().split("\n")[:-1]]

    def __getitem__(self, key: str) -> Any:
        return self.lines()[0][key]

    def time_of(self, row: int) -> float:
        """Returns when the last row up to this one was acknowledged."""
        return max(float(at) for number, at in self.lines()[1:] if number <= row)

    @property
    def last_row(self) -> int:
        return int(self.lines()[-1][0])


@dataclass
class Site:
    binary: str
    directory: Path
    cleanup: ExitStack
    s3: MemoryS3 = field(default_factory=MemoryS3)
    key: str = "a passphrase for the file"

    def laptop(self, **more: str) -> dict[str, str]:
        """The only environment that has the credentials and the key."""
        keys = {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_ENDPOINT_URL": self.s3.url}
        return {**os.environ, **keys, "QUORATE_BACKUP_PASSPHRASE": self.key, **more}

    def cluster(self, *names: str) -> list[Node]:
        nodes = []
        for name in names:
            ingress = ["--ingress-http", free_address(), "--ingress-https", "off"]
            flags = ["--apps", *ingress, "--acme-directory", "https://127.0.0.1:1"]
            node = Node(self.binary, self.directory / name, *flags, listen=free_address())
            node.timeout_s = PATIENCE_S
            nodes.append(self.cleanup.enter_context(node).start())
        form_cluster(nodes)
        for name, node in zip(names, nodes, strict=True):
            nodes[0].run("name", node.id, name)
        return nodes

    def deploy(self, node: Node, name: str, data: str = 'database.main.path = "main.db"') -> Start:
        """Runs the program from an artifact, whose source is gone afterwards."""
        node.run("secret", "set", "PASSWORD", input="hunter2")
        with tempfile.TemporaryDirectory(dir=self.directory) as project:
            (Path(project) / "build").mkdir()
            (Path(project) / "build/program.py").write_text(PROGRAM)
            run = json.dumps([sys.executable, "program.py", str(self.directory / name)])
            lines = [f'name = "{name}"', f"run = {run}", 'artifact = "./build"', 'secrets = ["PASSWORD"]', data]
            (Path(project) / "app.toml").write_text("\n".join([*lines, 'ttl = "5s"']))
            node.run("app", "apply", Path(project) / "app.toml")
        return self.start_after(name, None)

    def start_after(self, name: str, earlier: Start | None) -> Start:
        """Waits until the program has started again, and has committed."""

        def latest() -> Start | None:
            start = Start(max(self.directory.glob(f"{name}.*.journal"), default=Path(os.devnull)))
            return start if start != earlier and len(start.lines()) > 1 else None

        return until(f"{name} commits", latest, PATIENCE_S)

    def enable(self, node: Node) -> None:
        env = self.laptop()
        del env["QUORATE_BACKUP_PASSPHRASE"]
        self.key = node.json("backup", "enable", LOCATION, env=env)["recovery_key"]
        await_backups(node)

    def restore(self, node: Node, *arguments: object, **variables: str) -> str:
        printed = node.run("backup", "restore", LOCATION, *arguments, env=self.laptop(**variables))
        print(printed, flush=True)
        return printed

    def refusal(self, node: Node, *arguments: object, **variables: str) -> str:
        result = node.attempt("backup", "restore", LOCATION, *arguments, env=self.laptop(**variables))
        assert result.returncode != 0, result
        return (result.stdout + result.stderr).decode()


def await_backups(node: Node) -> None:
    """Waits until the location has all changes up to now."""
    now_ms = time.time() * 1000

    def is_current() -> bool:
        parts = json.loads(node.attempt("--json", "backup", "status").stdout)["parts"]
        assert parts and all(it["state"] == "current" and it["current_ms"] >= now_ms for it in parts), parts
        return True

    until("the backups are current", is_current, PATIENCE_S, interval_s=1, tolerate=(AssertionError,))


def destroy(nodes: list[Node]) -> None:
    """Kills the nodes at once. No later cluster uses their directories."""
    for node in nodes:
        node.process.kill()
    for node in nodes:
        node.kill()


def check_loss(name: str, before: Start, after: Start) -> None:
    lost_s = before.time_of(before.last_row) - before.time_of(after["found"])
    print(f"{name} came back with {after['found']} of {before.last_row} rows, and lacks {lost_s:.1f} s", flush=True)
    assert lost_s <= MAX_LOSS_S and after["found"] <= before.last_row + 1
    assert after["token"] > before["token"] and after["password"] == "hunter2"


def check_disaster(site: Site) -> None:
    old = site.cluster("ada", "ben", "cai")
    old[0].run("put", "greeting", "hello")
    old[0].run("store", "create", "letters")
    old[0].run("--store", "letters", "put", "first", "a")
    old[0].run("reg", "put", "colour", "green")
    saved_key = old[0].json("reg", "get", "colour")

    starts = {"shop": site.deploy(old[0], "shop"), "idle": site.deploy(old[0], "idle")}
    if HAS_VOLUMES:
        starts["notes"] = site.deploy(old[0], "notes", 'volume.data = { path = "data", size = "200MB" }')
    port = free_port()
    run = json.dumps([sys.executable, "-m", "http.server", "--bind", "127.0.0.1", str(port)])
    http = f'http = {{ port = {port}, host = "shop.example.test", https = false }}'
    (site.directory / "web.toml").write_text(f'name = "web"\nrun = {run}\n{http}\n')
    old[0].run("app", "apply", site.directory / "web.toml")
    site.enable(old[0])
    old[0].run("app", "stop", "idle")
    idle = starts.pop("idle")
    await_backups(old[0])
    time.sleep(10)
    destroy(old)
    first_snapshots = site.s3.names("prod/apps/idle/backups/")

    new = site.cluster("dee", "eli", "fay")
    assert "passphrase" in site.refusal(new[1], QUORATE_BACKUP_PASSPHRASE="wrong")
    printed = site.restore(new[1], AWS_ACCESS_KEY_ID="renewed")
    assert re.search("shop +data up to 20", printed) and "`idle` is stopped" in printed
    assert f"backups continue to {LOCATION}" in printed and "point shop.example.test at " in printed
    for name, before in starts.items():
        starts[name] = site.start_after(name, before)
        check_loss(name, before, starts[name])

    for node in new:
        assert node.retry("get", "greeting")["value"] == "hello"
        assert node.retry("--store", "letters", "get", "first")["value"] == "a"
        assert {**node.json("reg", "get", "colour"), "revision": 0} == {**saved_key, "revision": 0}
    for name in starts:
        until(f"{name} is replicated", lambda name=name: new[0].succeeds("app", "check", name), PATIENCE_S)  # type: ignore[misc]
    site.s3.refusal = lambda _method, _key: None if "Credential=renewed" in site.s3.authorization else 403
    await_backups(new[0])
    site.s3.refusal = lambda _method, _key: None
    destroy(new)

    # As if the second cluster had been lost before it shipped this application.
    for key in set(site.s3.names("prod/apps/idle/backups/")) - set(first_snapshots):
        del site.s3.objects[key]
    (last,) = site.cluster("gus")
    site.restore(last)
    for name, before in starts.items():
        check_loss(name, before, site.start_after(name, before))
    last.run("app", "start", "idle")
    assert site.start_after("idle", idle)["found"] >= idle.last_row


def interrupt(site: Site, node: Node, at_key: str, kill: Callable[[subprocess.Popen[bytes]], None]) -> None:
    """Starts a restore, and calls `kill` once it reads the objects with this prefix."""
    reached, released = threading.Event(), threading.Event()

    def delay(method: str, key: str) -> None:
        if method == "GET" and key.startswith(at_key):
            reached.set()
            released.wait(TIMEOUT_S)

    site.s3.refusal = delay
    with subprocess.Popen(node.command("backup", "restore", LOCATION), env=site.laptop()) as command:
        assert reached.wait(TIMEOUT_S)
        kill(command)
    site.s3.refusal = lambda _method, _key: None
    released.set()
    assert command.returncode != 0


def check_interruptions(site: Site) -> None:
    (old,) = site.cluster("ada")
    old.run("reg", "put", "colour", "green")
    blog, shop, wiki = (site.deploy(old, name) for name in ("blog", "shop", "wiki"))
    site.enable(old)
    destroy([old])
    saved = site.s3.names("prod/")

    new = site.cluster("dee", "eli", "fay")
    interrupt(site, new[0], "prod/apps/blog/chunks", lambda command: command.kill())
    assert b"restore" in new[0].attempt("app", "start", "blog", "--force").stderr
    until("doctor fails everywhere", lambda: b"is unfinished" in new[2].attempt("doctor").stdout)
    assert "has begun on dee" in site.refusal(new[1])
    assert "repeat it without --at" in site.refusal(new[0], "--at", "1s")

    interrupt(site, new[0], "prod/apps/shop/chunks", lambda _command: new[0].kill())
    new[0].start()
    new[0].retry("reg", "put", "colour", "blue")
    assert site.s3.names("prod/") == saved, "an unfinished restore writes no backups"

    # One application fails, and keeps no other down.
    chunks = {key: site.s3.objects.pop(key) for key in site.s3.names("prod/apps/wiki/chunks")}
    assert "not restored: `wiki`" in site.refusal(new[0])
    check_loss("shop", shop, shop := site.start_after("shop", shop))
    site.s3.objects.update(chunks)
    site.restore(new[1], "--yes")
    check_loss("wiki", wiki, site.start_after("wiki", wiki))

    assert "already been restored" in site.restore(new[2], "--yes")
    assert new[2].text("reg", "get", "colour") == "blue"
    # The application may have moved since, but no repetition has taken its data back.
    later = [Start(path) for path in sorted(site.directory.glob("shop.*.journal")) if path >= shop.path]
    for before, after in pairwise(it for it in later if len(it.lines()) > 1):
        assert after["found"] >= before.last_row
    assert site.start_after("blog", blog)["found"] >= blog.last_row - 10 * MAX_LOSS_S
    await_backups(new[0])
    assert b"is unfinished" not in new[2].attempt("doctor").stdout


def check_rehearsal(site: Site) -> None:
    (original,) = site.cluster("ada")
    original.run("put", "owner", "original")
    first = site.deploy(original, "shop")
    site.enable(original)
    assert "already has" in site.refusal(original, "--yes")

    (stopped,) = site.cluster("ben")
    assert "backups are off" in site.restore(stopped, "--stopped")
    assert stopped.json("app", "status", "shop")["state"] == "stopped"
    destroy([stopped])

    (copy,) = site.cluster("cai")
    site.restore(copy)
    second = site.start_after("shop", first)
    # Each cluster's retention gets more than it keeps.
    for number in range(12):
        for node, owner in ((original, "original"), (copy, "copy")):
            node.run("put", "owner", f"{owner} {number}")
            node.run("backup", "create")
    destroy([original])
    time.sleep(3)
    await_backups(copy)
    destroy([copy])
    for place in ("cluster", "apps/shop"):
        assert "DAMAGED" not in copy.run("backup", "verify", f"{LOCATION}/{place}", env=site.laptop())

    dee, eli = site.cluster("dee"), site.cluster("eli")
    question = site.refusal(dee[0])
    assert "two clusters have made backups at the same time" in question, question
    site.restore(dee[0], "--id", question.split("`--id ")[1].split("`")[0], "--stopped")
    site.restore(eli[0], "--yes", "--stopped")
    latest = second
    for (node,), before, owner in ((dee, first, "original 11"), (eli, second, "copy 11")):
        assert node.text("get", "owner") == owner
        node.run("app", "start", "shop")
        latest = site.start_after("shop", latest)
        check_loss(owner, before, latest)


def check_one_app(site: Site) -> None:
    (old,) = site.cluster("ada")
    shop = site.deploy(old, "shop")
    site.deploy(old, "blog")
    site.enable(old)
    time.sleep(5)
    then = time.time()
    at = datetime.fromtimestamp(then, UTC).strftime("%Y-%m-%d %H:%M:%S.%f")[:-3]
    time.sleep(8)

    assert "--yes" in site.refusal(old, "--app", "shop", "--at", at)
    site.restore(old, "--app", "shop", "--at", at, "--yes")
    reset = site.start_after("shop", shop)
    assert -1 < then - shop.time_of(reset["found"]) < MAX_LOSS_S
    await_backups(old)
    destroy([old])

    (other,) = site.cluster("ben")
    other.run("put", "own", "key")
    assert "already has keys" in site.refusal(other, "--yes")
    assert "no complete backup with the application `mail`" in site.refusal(other, "--app", "mail")
    assert "no complete backup" in site.refusal(other, "--app", "shop", "--at", "1d")
    assert "backups continue" not in site.restore(other, "--app", "shop")
    alone = site.start_after("shop", reset)
    assert alone["password"] == "hunter2" and reset.last_row - 10 * MAX_LOSS_S <= alone["found"] <= reset.last_row + 1
    assert other.text("app", "list", "--quiet") == "shop"

    (earlier,) = site.cluster("cai")
    site.restore(earlier, "--at", at)
    assert site.start_after("shop", alone)["found"] == reset["found"]


def check_file(site: Site) -> None:
    (old,) = site.cluster("ada")
    old.run("reg", "put", "colour", "green")
    shop = site.deploy(old, "shop")
    row = shop.last_row
    old.run("backup", "create", site.directory / "prod.backup", env=site.laptop())
    destroy([old])

    new = site.cluster("dee", "eli")
    new[0].run("secret", "set", "PASSWORD", input="newer")
    printed = new[1].run("backup", "restore", site.directory / "prod.backup", env=site.laptop())
    assert "the secret PASSWORD" in printed and "shop  data up to" in printed, printed
    back = site.start_after("shop", shop)
    assert back["found"] >= row and back["token"] > shop["token"] and back["password"] == "newer"
    assert new[0].text("reg", "get", "colour") == "green"


def check_setup(site: Site) -> None:
    """The `ssh` here only notes that it was called."""
    (old,) = site.cluster("ada")
    site.enable(old)
    (site.directory / "ssh").write_text(f"#!/bin/sh\ntouch {site.directory}/called\nexit 255\n")
    (site.directory / "ssh").chmod(0o755)

    def setup(*arguments: str, **variables: str) -> str:
        home = {"HOME": str(site.directory), "XDG_CONFIG_HOME": str(site.directory)}
        env = site.laptop(PATH=f"{site.directory}:{os.environ['PATH']}", **home, **variables)
        return attempt(site.binary, "setup", "root@server.invalid", "--restore", *arguments, env=env).stderr.decode()

    for said in (
        setup(LOCATION, QUORATE_BACKUP_PASSPHRASE="wrong"),
        setup(f"{LOCATION}uction"),
        setup(LOCATION, "--at", "1d"),
    ):
        assert "No server was changed" in said and not (site.directory / "called").exists(), said
    assert "No server was changed" not in setup(LOCATION) and (site.directory / "called").exists()


def unmount_below(directory: str) -> None:
    """A node that was killed leaves its volumes mounted."""
    points = [line.split()[1] for line in Path("/proc/self/mounts").read_text().splitlines()]
    for point in reversed(points):
        if point.startswith(f"{directory}/"):
            attempt("umount", "--lazy", point)


CHECKS: dict[str, Callable[[Site], None]] = {
    "disaster": check_disaster,
    "interruptions": check_interruptions,
    "rehearsal": check_rehearsal,
    "one_app": check_one_app,
    "file": check_file,
    "setup": check_setup,
}


def main(binary: str, *chosen: str) -> None:
    if HAS_VOLUMES:
        isolate_mounts()
    else:
        print("NOT RUN: the restore of a volume, which needs root and FUSE")
    for variable in [name for name in os.environ if name.startswith("AWS_")]:
        del os.environ[variable]
    os.environ.update(NO_PROXY="127.0.0.1", AWS_CONFIG_FILE=os.devnull, AWS_SHARED_CREDENTIALS_FILE=os.devnull)

    for check in chosen or CHECKS:
        with ExitStack() as cleanup:
            directory = cleanup.enter_context(tempfile.TemporaryDirectory(prefix="quorate-comeback-"))
            cleanup.callback(unmount_below, directory)
            CHECKS[check](Site(str(Path(binary).resolve()), Path(directory), cleanup))
        print(f"ok: {check}", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
