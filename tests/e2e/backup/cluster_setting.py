#!/usr/bin/env python3
"""Three nodes on loopback back up to a mock S3 as a setting of their cluster, through lost nodes and a failing bucket.

cargo xtask python tests/e2e/backup/cluster_setting.py BINARY [setting | failures | folder | schedules]...
"""

import json
import os
import re
import shutil
import sqlite3
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.request import Request, urlopen

from memory_s3 import MemoryS3
from quorate_harness import Node, form_cluster, free_address, until

LOCATION = "s3://bucket/prod"
SECRET_KEY = "the-secret-access-key"
PATIENCE_S = 180
POLL_S = 2

# Adds a row five times a second, and notes each one once its commit has returned.
SHOP = """
import os, sqlite3, sys, time
db = sqlite3.connect(os.environ["QUORATE_DATABASE_MAIN"], timeout=60)
db.executescript("pragma journal_mode=wal; create table if not exists orders(id integer primary key)")
while True:
    with db:
        row = db.execute("insert into orders default values").lastrowid
    with open(sys.argv[1], "a") as acknowledged:
        print(row, file=acknowledged)
    time.sleep(0.2)
"""


class Webhook(ThreadingHTTPServer):
    def __init__(self) -> None:
        self.messages: dict[str, Any] = {}
        messages = self.messages

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                message = json.loads(self.rfile.read(int(self.headers["content-length"])))
                messages[message["id"]] = message
                self.send_response(204)
                self.end_headers()

            def log_message(self, format: str, *args: object) -> None:
                pass

        super().__init__(("127.0.0.1", 0), Handler)
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def events(self) -> list[str]:
        return [it["event"] for it in list(self.messages.values()) if it["check"] == "coverage"]


@dataclass
class Site:
    directory: Path
    nodes: dict[str, Node]
    s3: MemoryS3

    @property
    def running(self) -> list[Node]:
        return [node for node in self.nodes.values() if node.is_running()]

    @property
    def any(self) -> Node:
        return self.running[0]

    def laptop(self, **more: str) -> dict[str, str]:
        """The only environment that has the credentials."""
        keys = {"AWS_ACCESS_KEY_ID": "first", "AWS_SECRET_ACCESS_KEY": SECRET_KEY, "AWS_ENDPOINT_URL": self.s3.url}
        return {**os.environ, **keys, **more}

    def enable(self, *arguments: object, **variables: str) -> Any:
        return self.any.json("backup", "enable", *arguments, env=self.laptop(**variables))

    def refusal(self, *arguments: object, **variables: str) -> str:
        result = self.any.attempt("backup", *arguments, env=self.laptop(**variables))
        assert result.returncode != 0, result
        return result.stderr.decode()

    def deploy(self, name: str) -> None:
        (self.directory / f"{name}.rows").touch()
        run = json.dumps([sys.executable, "-c", SHOP, str(self.directory / f"{name}.rows")])
        file = self.directory / f"{name}.toml"
        file.write_text(f'name = "{name}"\nrun = {run}\nttl = "5s"\ndatabase.main.path = "main.db"\n')
        self.any.run("app", "apply", file)
        until(f"{name} commits", lambda: self.last_row(name), PATIENCE_S)

    def last_row(self, name: str) -> int:
        return int(["0", *(self.directory / f"{name}.rows").read_text().split("\n")[:-1]][-1])

    def parts(self, node: Node | None = None) -> dict[str, Any]:
        found = json.loads((node or self.any).attempt("--json", "backup", "status").stdout)
        return {part["app"] or "cluster": part for part in found["parts"]}

    def await_current(self, *names: str) -> None:
        """Waits until every node says that the location has all changes up to now."""
        now_ms = time.time() * 1000

        def is_current(node: Node) -> bool:
            parts = self.parts(node)
            return all(parts[it]["state"] == "current" and parts[it]["current_ms"] >= now_ms for it in names)

        until(f"{names} are current", lambda: all(map(is_current, self.running)), PATIENCE_S, interval_s=POLL_S)

    def await_verdict(self, verdict: str | None, text: str = "") -> None:
        """Waits until `doctor` gives this verdict on every node."""

        def agrees(node: Node) -> bool:
            checks = map(json.loads, node.attempt("--json", "doctor").stdout.splitlines())
            check = next((it for it in checks if it.get("check") == "coverage"), None)
            if not check:
                return verdict is None
            found = "fail" if not check["ok"] else "warn" if check["warning"] else "pass"
            return found == verdict and text in check["finding"]

        until(f"doctor says {verdict} {text}", lambda: all(map(agrees, self.running)), PATIENCE_S, interval_s=POLL_S)

    def restored_rows(self, place: str, name: str, key: str) -> int:
        """Restores an application in a new cluster, and returns its last row."""
        data = Path(tempfile.mkdtemp(dir=self.directory)) / "new"
        with Node(self.any.binary, data, "--apps") as node:
            node.start().run("cluster", "init")
            env = self.laptop(QUORATE_BACKUP_PASSPHRASE=key)
            node.run("backup", "restore", f"{place}/apps/{name}", "--app", name, "--stopped", env=env)
        with closing(sqlite3.connect(data / f"apps/{name}/files/main.db")) as db:
            return int(db.execute("select max(id) from orders").fetchone()[0])


def metric(node: Node, name: str) -> float:
    with urlopen(Request(f"http://{node.http}/metrics", headers=node.headers)) as response:
        found = re.search(f"^{re.escape(name)} (.*)$", response.read().decode(), re.MULTILINE)
    assert found, name
    return float(found[1])


def check_refusals(site: Site) -> None:
    assert "no credentials" in site.refusal("enable", LOCATION, AWS_ACCESS_KEY_ID="", AWS_SECRET_ACCESS_KEY="")
    assert "expire" in site.refusal("enable", LOCATION, AWS_SESSION_TOKEN="temporary")
    assert "--keep" in site.refusal("enable", LOCATION, "--keep", "1h")
    for method in ("PUT", "GET", "DELETE"):
        site.s3.refusal = lambda asked, _key, method=method: 403 if asked == method else None  # type: ignore[misc]
        assert "cannot use the location" in site.refusal("enable", LOCATION), method

    # Only the first node's request passes.
    puts = iter([None])
    site.s3.refusal = lambda method, _key: next(puts, 403) if method == "PUT" else None
    assert re.search("(ben|cai) cannot use the location", site.refusal("enable", LOCATION))
    site.s3.refusal = lambda _method, _key: None
    site.s3.objects.clear()
    assert site.parts() == {}


def check_setting(site: Site) -> None:
    site.await_verdict(None)
    site.deploy("shop")
    site.await_verdict("warn", "the data of shop has no backup")
    site.any.run("backup", "disable")
    site.await_verdict(None)
    check_refusals(site)

    enabled = site.enable(LOCATION)
    key = enabled["recovery_key"]
    assert key.startswith("qr1-") and enabled["tested"] == list(site.nodes), enabled
    assert not site.s3.names("prod/probes")
    site.deploy("later")
    site.await_current("cluster", "shop", "later")
    site.await_verdict("pass")
    print(site.any.run("backup", "status"))

    before, began = site.s3.names("prod/cluster/backups/"), time.monotonic()
    site.any.run("secret", "set", "PASSWORD", input="hunter2-of-the-shop")
    until("a secret is backed up", lambda: site.s3.names("prod/cluster/backups/") != before)
    print(f"a secret was in the bucket after {time.monotonic() - began:.1f} s")

    site.any.run("app", "stop", "later")
    site.await_current("cluster", "later")
    assert site.restored_rows(LOCATION, "later", key) >= site.last_row("later")
    before = site.s3.names("prod/cluster/backups/") + site.s3.names("prod/apps/later/backups/")
    time.sleep(75)
    assert site.s3.names("prod/cluster/backups/") + site.s3.names("prod/apps/later/backups/") == before
    site.any.run("put", "greeting", "hello")
    site.await_current("cluster")
    listed = site.any.run("backup", "list", f"{LOCATION}/cluster", env=site.laptop(QUORATE_BACKUP_PASSPHRASE=key))
    assert "1 store with 1 key" in listed.splitlines()[-1], listed

    assert "the data of `shop`" in site.nodes["cai"].run("backup", "create")
    assert "manual" in site.nodes["ben"].run("app", "snapshot", "list", "shop")
    check_key(site, key)


def check_key(site: Site, key: str) -> None:
    assert site.enable(LOCATION, AWS_ACCESS_KEY_ID="second")["recovery_key"] is None
    site.s3.refusal = lambda _method, _key: 403 if "Credential=first" in site.s3.authorization else None
    site.await_current("cluster", "shop", "later")
    site.s3.refusal = lambda _method, _key: None
    assert site.enable(LOCATION, "--show-key")["recovery_key"] == key

    hidden = [it.encode() for it in (key, SECRET_KEY, "hunter2-of-the-shop")]
    contents = [body for body, _ in list(site.s3.objects.values())]
    for command in (["status"], ["doctor"], ["audit"], ["secret", "list"], ["backup", "status"]):
        contents.append(site.any.attempt("--json", *command).stdout)
    assert "--yes" in site.refusal("disable")
    site.any.run("backup", "disable", "--yes")
    site.any.run("app", "stop", "shop")
    time.sleep(5)
    contents += [file.read_bytes() for file in site.directory.rglob("*") if file.is_file()]
    assert not any(secret in it for secret in hidden for it in contents)

    before = site.s3.names("prod/")
    site.any.run("secret", "set", "PASSWORD", input="another")
    assert "has backups already" in site.refusal("enable", LOCATION)
    assert "does not open" in site.refusal("enable", LOCATION, QUORATE_BACKUP_PASSPHRASE="wrong")
    time.sleep(5)
    assert site.s3.names("prod/") == before
    site.enable(LOCATION, QUORATE_BACKUP_PASSPHRASE=key)
    site.await_current("cluster", "shop", "later")


def check_failures(site: Site) -> None:
    webhook = Webhook()
    site.any.run("notify", "add", f"http://127.0.0.1:{webhook.server_port}/")
    site.deploy("shop")
    key = site.enable(LOCATION)["recovery_key"]
    site.await_current("cluster", "shop")

    for part in ("cluster", "shop"):
        writer = site.nodes[site.parts()[part]["node"]]
        writer.kill()
        until("the secret is set", lambda: not site.any.attempt("secret", "set", "A", input="a").returncode)
        site.await_current("cluster", "shop")
        writer.start()
        until(
            "the replicas are in sync", lambda: site.any.succeeds("app", "check", "shop"), PATIENCE_S, interval_s=POLL_S
        )

    site.s3.refusal = lambda _method, _key: 403
    row = site.last_row("shop")
    site.await_verdict("fail", "403")
    assert site.last_row("shop") > row + 60, "the application goes on"
    for node in site.running:
        assert not node.succeeds("backup", "status") and metric(node, "quorate_backup_lapsed") >= 1
        assert node.json("status")["health"]["verdict"] == "failing"
    print(site.any.attempt("backup", "status").stdout.decode(), site.any.run("status"))
    until("the lapse is told", lambda: "failing" in webhook.events(), PATIENCE_S)

    # It comes back empty.
    site.s3.objects.clear()
    site.s3.refusal = lambda _method, _key: None
    row = site.last_row("shop")
    site.await_current("cluster", "shop")
    site.await_verdict("pass")
    assert metric(site.any, 'quorate_app_backup_time_seconds{app="shop"}') > time.time() - 30
    assert site.restored_rows(LOCATION, "shop", key) >= row and site.s3.names("prod/cluster/backups/")
    until("its end is told", lambda: "resolved" in webhook.events(), PATIENCE_S)
    assert [it for it in webhook.events() if it != "warning"] == ["failing", "resolved"], webhook.messages

    hold = site.s3.hold("PUT", "prod")
    row = site.last_row("shop")
    site.await_verdict("fail", "shop")
    assert site.last_row("shop") > row + 60, "a bucket that hangs does not delay the application"
    hold.is_catching = False
    hold.release()
    site.await_current("cluster", "shop")


def check_folder(site: Site) -> None:
    """No node runs applications here, so every one gets the setting and the secrets."""
    folder = site.directory / "shared"
    assert "create or mount it" in site.refusal("enable", folder)
    assert "data directory" in site.refusal("enable", site.any.data)
    folder.mkdir()
    site.any.run("secret", "set", "PASSWORD", input="hunter2")
    site.enable(folder)
    site.await_current("cluster")
    site.nodes["ada"].kill()
    site.await_current("cluster")

    folder.rename(site.directory / "unmounted")
    folder.mkdir()
    until("the disk is missed", lambda: "mount its disk" in str(site.parts()), PATIENCE_S, interval_s=POLL_S)
    assert not list(folder.iterdir())
    shutil.rmtree(folder)
    (site.directory / "unmounted").rename(folder)
    site.await_current("cluster")


def check_new_server(site: Site) -> None:
    with Node(site.any.binary, site.directory / "dee", "--apps") as dee:
        dee.start().join(site.any)
        site.any.run("cluster", "add", dee.id)
        site.any.run("name", dee.id, "dee")
        site.any.retry("app", "move", "shop", "dee")
        until("it ships", lambda: site.parts()["shop"]["node"] == "dee", PATIENCE_S, interval_s=POLL_S)
        site.await_current("shop")
        site.any.retry("app", "move", "shop", "ada")


def check_schedules(site: Site) -> None:
    ada, ben, cai = site.nodes.values()
    (cai.data / "quorate.toml").write_text(f'backup = "{site.directory}/own/"\n')
    cai.restart()
    until(
        "the schedule is known", lambda: "the schedule of cai runs" in ada.run("status"), PATIENCE_S, interval_s=POLL_S
    )
    cai.kill()
    ada.retry("cluster", "remove", "cai")
    site.await_verdict("fail", "the backups that cai made")

    (site.directory / "passphrase").write_text("correct horse\n")
    (site.directory / "passphrase").chmod(0o600)
    settings = f'backup = "{LOCATION}"\nbackup_passphrase_file = "{site.directory}/passphrase"\n'
    (ben.data / "quorate.toml").write_text(settings)
    ben.stop()
    ben.start(env=site.laptop())
    site.await_verdict("pass", LOCATION)
    site.deploy("shop")
    row = site.last_row("shop")
    site.await_current("cluster", "shop")
    assert site.restored_rows(LOCATION, "shop", "correct horse") >= row
    check_new_server(site)
    env = site.laptop(QUORATE_BACKUP_PASSPHRASE="correct horse")
    assert "intact" in ada.run("backup", "verify", LOCATION, "--id", "1", env=env)


CHECKS: dict[str, Callable[[Site], None]] = {
    "setting": check_setting,
    "failures": check_failures,
    "folder": check_folder,
    "schedules": check_schedules,
}


def run(binary: str, check: str) -> None:
    with ExitStack() as cleanup:
        directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="quorate-setting-")))
        flags = [] if check == "folder" else ["--apps"]
        nodes = {name: Node(binary, directory / name, *flags, listen=free_address()) for name in ("ada", "ben", "cai")}
        for node in nodes.values():
            cleanup.enter_context(node).start()
        form_cluster(list(nodes.values()))
        for name, node in nodes.items():
            nodes["ada"].run("name", node.id, name)

        site = Site(directory, nodes, MemoryS3())
        try:
            CHECKS[check](site)
        except Exception as failure:
            failure.add_note(site.any.attempt("backup", "status").stdout.decode())
            failure.add_note(site.any.attempt("doctor").stdout.decode())
            raise
        print(f"ok: {check}", flush=True)


def main(binary: str, *chosen: str) -> None:
    for variable in [name for name in os.environ if name.startswith(("AWS_", "QUORATE_"))]:
        del os.environ[variable]
    # The programs note their commits in the test's own directory.
    os.environ.update(QUORATE_NO_APP_USERS="true", NO_PROXY="127.0.0.1")
    os.environ.update(AWS_CONFIG_FILE=os.devnull, AWS_SHARED_CREDENTIALS_FILE=os.devnull)
    for check in chosen or CHECKS:
        run(binary, check)


if __name__ == "__main__":
    main(*sys.argv[1:])
