"""A disaster drill: drill.py QUORATE [RCLONE]

A cluster that uses every feature is backed up under load, to a folder and, with rclone, to S3. All its disks are deleted.
It is restored by the commands in docs/reference/backups.md, and everything must read the same.
"""

import json
import os
import re
import shutil
import sqlite3
import sys
import tempfile
import threading
import urllib.request
from contextlib import ExitStack, closing
from pathlib import Path

from quorate_harness import ROOT, Node, form_cluster, until
from s3 import serve_s3

GUIDE = ROOT / "docs/reference/backups.md"
NAMES = ["alpha", "beta", "gamma"]
# The keys that the load writes, which differ between the backup and the end of the old cluster.
LOAD = "load/"

# Moves money between two accounts, and notes each commit once it has returned.
SHOP = """
import os, sqlite3, sys, time
db = sqlite3.connect(os.environ["QUORATE_DATABASE_MAIN"], timeout=60)
while True:
    with db:
        row = db.execute("insert into orders(note) values (randomblob(2000))").lastrowid
        db.execute("update accounts set balance = balance + (case id when 1 then 1 else -1 end)")
    with open(sys.argv[1], "a") as acknowledged:
        print(row, os.environ["QUORATE_TOKEN"], file=acknowledged)
    time.sleep(0.02)
"""


def check(holds: object, what: str) -> None:
    if not holds:
        raise SystemExit(f"FAILED: {what}")
    print(f"ok  {what}")


def database(node: Node) -> Path:
    return node.data / "apps/shop/files/shop.db"


def commits(root: Path) -> list[tuple[int, int]]:
    """The row and fencing token of each acknowledged commit."""
    lines = (root / "acknowledged").read_text().split("\n")[:-1]
    return [(int(line.split()[0]), int(line.split()[1])) for line in lines]


def build(root: Path, nodes: dict[str, Node]) -> str:
    """Sets up the old cluster, and returns an access token."""
    alpha, beta, gamma = nodes.values()
    for node in nodes.values():
        node.start("--apps")
    form_cluster([alpha, beta, gamma])
    for name, node in nodes.items():
        alpha.run("name", node.id, name)
    for args in [["orders"], ["vault"], ["pair", "--for", "beta"], ["old"]]:
        alpha.run("store", "create", *args)
    until("the stores are open", lambda: gamma.succeeds("--store", "old", "put", "k", "archived"))
    until("all is in sync", lambda: gamma.succeeds("sync"))
    alpha.run("store", "archive", "old")
    alpha.run("--store", "vault", "store", "seal", "--newcomers-read", "from-now")
    rows = "".join(json.dumps({"key": f"row/{n}", "type": "register", "value": f"v{n}"}) + "\n" for n in range(20_000))
    beta.run("--store", "orders", "import", "-", input=rows.encode())
    for store in ["main", "orders", "vault", "pair"]:
        alpha.run("--store", store, "put", "blob", "-", input=os.urandom(1_500_000))
        alpha.run("--store", store, "put", "binary", "-", input=b"\0\xff\n")
        alpha.run("--store", store, "counter", "add", "visits", "3")
        alpha.run("--store", store, "set", "add", "tags", "ü")
    alpha.run("put", "deleted", "1")
    alpha.run("delete", "deleted")
    alpha.run("reg", "put", "config/colour", "green")
    alpha.run("reg", "put", "config/colour", "blue")
    alpha.run("node", "label", "alpha", "disk=ssd")
    alpha.run("node", "label", "beta", "disk=ssd")
    alpha.run("node", "label", "gamma", "disk=ssd", "rack=2")
    database(beta).parent.mkdir(parents=True)
    with closing(sqlite3.connect(database(beta))) as db:
        db.executescript("""pragma journal_mode=wal; create table orders(id integer primary key, note);
            create table accounts(id, balance); insert into accounts values (1, 0), (2, 0);""")
    (root / "shop.py").write_text(SHOP)
    (root / "acknowledged").touch()
    shop = json.dumps([sys.executable, str(root / "shop.py"), str(root / "acknowledged")])
    for definition in [
        f'name = "shop"\nrun = {shop}\nplace = {{ need = ["disk=ssd"] }}\ndatabase.main = {{ path = "shop.db" }}',
        'name = "pinned"\nrun = ["sleep", "3600"]\nplace = { nodes = ["gamma"] }',
        'name = "web"\nmode = "pool"\ncount = 2\nrun = ["sleep", "3600"]',
        'name = "idle"\nrun = ["sleep", "3600"]',
    ]:
        (root / "app.toml").write_text(definition)
        alpha.run("app", "apply", str(root / "app.toml"))
    alpha.run("app", "stop", "idle")
    until("the shop commits", lambda: len(commits(root)) > 20)
    until("all is in sync", lambda: alpha.succeeds("sync"))
    return str(alpha.json("--store", "orders", "token", "create", "reader")["token"])


def contents(nodes: dict[str, Node], token: str) -> dict[str, object]:
    """Everything that must read the same, on every node that has it."""
    ids = {node.text("id"): name for name, node in nodes.items()}

    def named(text: str) -> str:
        return re.sub("[0-9a-f]{64}", lambda found: ids.get(found[0], found[0]), text)

    seen: dict[str, object] = {}
    for name, node in nodes.items():
        stores = node.documents("store", "list")
        seen[f"stores on {name}"] = sorted((store["name"].split("~")[0], store["archived"]) for store in stores)
        for store in [store["name"] for store in stores if not store["archived"]]:
            lines = node.text("--store", store, "export").splitlines()
            seen[f"{store} on {name}"] = [line for line in lines if LOAD not in line and '"blob"' not in line]
            seen[f"blob of {store} on {name}"] = node.output("--store", store, "get", "blob")
            seen[f"encryption of {store} on {name}"] = bool(node.json("--store", store, "store", "status")["sealing"])
        seen[f"registry on {name}"] = node.text("--json", "reg", "list", "config/")
        seen[f"names on {name}"] = sorted(named(node.text("name")).splitlines())
        request = urllib.request.Request(f"http://{node.http}/v1/stores/orders/keys/row/7")
        request.add_header("Authorization", f"Bearer {token}")
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
            seen[f"access token on {name}"] = response.read()
    alpha = nodes["alpha"]
    archived = re.findall(r"old~\S+", alpha.text("store", "list"))[0]
    seen["archived store"] = alpha.text("--store", archived, "export")
    for app in ["shop", "pinned", "web", "idle"]:
        seen[f"definition of {app}"] = named(alpha.text("app", "show", app))
        seen[f"state of {app}"] = json.loads(alpha.attempt("--json", "app", "status", app).stdout)["state"]
    listed = [json.loads(named(line)) for line in alpha.text("--json", "node", "list").splitlines()]
    seen["labels"] = sorted((node["node"], str(node["labels"])) for node in listed)
    return seen


def follow_guide(nodes: dict[str, Node], location: str) -> None:
    values = {"/var/backups/quorate/": location}
    steps = re.findall(r"^    (alpha|beta|gamma)\$ +quorate (.*)$", GUIDE.read_text(), re.MULTILINE)
    check(any("backup restore" in line for _, line in steps), "the guide has the commands")
    for name, line in steps:
        args = [values.get(word, word) for word in line.split()]
        if args[0] == "up":
            nodes[name].start(*args[1:-1])
        else:
            output = nodes[name].text(*args)
            values[{"id": f"{name.upper()}-ID", "invite": "TICKET"}.get(args[0], "unused")] = output


def drill(binary: Path, rclone: str | None, root: Path, cleanup: ExitStack) -> None:
    for variable in [name for name in os.environ if name.startswith(("AWS_", "QUORATE_"))]:
        del os.environ[variable]
    # The shop notes its commits in the drill's own directory.
    os.environ["QUORATE_NO_APP_USERS"] = "true"
    os.environ["QUORATE_BACKUP_PASSPHRASE"] = "correct horse"
    locations = [f"{root}/backups/"]
    if rclone:
        serve_s3(rclone, root, cleanup)
        locations.append("s3://backups/prod")
    else:
        print("NOT RUN: S3, which needs rclone 1.65 or later")
    nodes = {name: cleanup.enter_context(Node(binary, root / name)) for name in NAMES}
    alpha, beta, _ = nodes.values()
    token = build(root, nodes)
    until("the applications run", lambda: alpha.succeeds("app", "status"))
    until("all is in sync", lambda: alpha.succeeds("sync"))
    before = contents(nodes, token)

    written, stop = [0], threading.Event()

    def load() -> None:
        while not stop.is_set():
            key = f"{LOAD}{written[0]:06}"
            beta.run("--store", "orders", "put", key, "x")
            beta.run("reg", "put", key, "x")
            written[0] += 1

    writer = threading.Thread(target=load)
    writer.start()
    cleanup.callback(stop.set)
    until("the load runs", lambda: written[0] > 5)
    for location in locations:
        first = alpha.json("backup", "create", location)
        acknowledged = (written[0], commits(root)[-1][0])
        second = alpha.json("backup", "create", location, "--keep", "1")
        check(second["stored_bytes"] < first["stored_bytes"] / 2, f"a repeated backup to {location} is incremental")
        check(second["deleted"] == [first["id"]], "retention deletes the older one")
        alpha.run("backup", "verify", location)
    check(writer.is_alive(), "no write failed during the backups")
    stop.set()
    writer.join()
    old_revision = alpha.json("reg", "put", "config/late", "lost")["revision"]
    for node in nodes.values():
        node.stop()
        shutil.rmtree(node.data)
    old_token = commits(root)[-1][1]
    (root / "acknowledged").write_text("")

    follow_guide(nodes, locations[-1])
    until("the applications run again", lambda: alpha.succeeds("app", "status") and commits(root))
    until("all is in sync", lambda: all(node.succeeds("sync") for node in nodes.values()))
    after = contents(nodes, token)
    differences = sorted(what for what in before.keys() | after.keys() if before.get(what) != after.get(what))
    check(not differences, f"all {len(before)} readings are the same {differences or ''}")
    for where, listing in [("store", ["--store", "orders", "list", LOAD]), ("registry", ["reg", "list", LOAD])]:
        keys = re.findall(f"{LOAD}([0-9]+)", beta.text(*listing))
        has_no_gap = [int(key) for key in keys] == list(range(len(keys)))
        check(
            has_no_gap and len(keys) >= acknowledged[0],
            f"the {where} has every write from before the backup, and no gap",
        )
    row, new_token = commits(root)[0]
    check(row > acknowledged[1], "the database has every commit from before the backup")
    check(new_token > old_token, "fencing tokens continue above the old ones")
    check(alpha.json("reg", "put", "config/new", "1")["revision"] > old_revision, "so do revisions")
    alpha.run("backup", "disable")
    until("doctor is content", lambda: all(n.succeeds("doctor", "--strict") for n in nodes.values()))

    alpha.run("backup", "restore", locations[-1], "--app", "shop", "--yes", "--stopped")
    with closing(sqlite3.connect(f"file:{database(alpha)}?mode=ro", uri=True)) as db:
        query = "select count(*), (select max(balance) from accounts), (select sum(balance) from accounts) from orders"
        check(db.execute(query).fetchone() == (row - 1, row - 1, 0), "one application is restored alone, consistently")
        check(db.execute("pragma integrity_check").fetchone() == ("ok",), "its database is intact")
    (root / "acknowledged").write_text("")
    alpha.run("app", "start", "shop")
    until("the shop commits again", lambda: commits(root))
    check(commits(root)[0][0] == row, "it continues from the backup")


def main() -> None:
    with tempfile.TemporaryDirectory() as root, ExitStack() as cleanup:
        drill(Path(sys.argv[1]).resolve(), sys.argv[2] if len(sys.argv) > 2 else None, Path(root), cleanup)


if __name__ == "__main__":
    main()
