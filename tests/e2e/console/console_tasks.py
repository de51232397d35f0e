"""Operators' tasks. Each is done in the browser alone, and its effect is checked on the command line."""

import re
import time
from datetime import UTC, datetime
from typing import Any

from console_site import Console, Site
from playwright.sync_api import expect
from quorate_harness import Node, until

# Restore points are ten seconds apart.
RESTORE_POINT_S = 10


def run_an_application(site: Site, console: Console) -> None:
    console.go("Applications")
    console.press("Run application")
    editor = console.dialog.get_by_label("Definition")
    editor.fill('name = "mailer"\nrun = ["true"]')
    console.dialog.get_by_role("button", name="Run").click()
    expect(console.dialog.get_by_role("alert")).to_contain_text("mailer exists")
    editor.fill('name = "worker"\nrun = ["sleep", "1000000"]')
    console.confirm("Run", "quorate app apply")
    console.shows("singleton, 1 of 1 ready")
    expect(console.main.get_by_role("button", name="Roll back")).to_have_count(0)
    assert len(site.ready_on("worker")) == 1
    site.audited("define application", "worker")


def edit_a_definition(site: Site, console: Console) -> None:
    until("its version has worked", lambda: "ready" in site.ada.run("app", "history", "worker"))
    # The next tasks need a broken version, and that of a running application would be rolled back.
    site.ada.run("app", "stop", "worker")
    console.go("Applications", "worker", "Definition")
    console.press("Edit")
    editor = console.dialog.get_by_label("Definition")
    broken = 'run = ["sh", "-c", "echo the licence file is missing; exit 3"]'
    editor.fill(re.sub(r"(?m)^run = .*$", broken, editor.input_value()))
    expect(console.dialog.locator("ins")).to_have_text([f"+ {broken}"])
    expect(console.dialog.locator("del")).to_have_text([re.compile("sleep")])
    console.confirm("Apply", "quorate app apply worker.toml")
    assert "exit 3" in site.ada.run("app", "show", "worker")
    site.ada.run("app", "start", "worker")


def find_why_an_application_is_down(_: Site, console: Console) -> None:
    console.go("Overview")
    expect(console.main.get_by_role("heading", level=1)).to_have_text("Failing")
    console.main.locator(".hero").get_by_role("link", name="worker").click()
    expect(console.main.locator(".notice.bad")).to_contain_text(re.compile(r"exited with (code )?3"))
    console.main.get_by_role("link", name="Logs").click()
    expect(console.main.get_by_role("region", name="Output")).to_contain_text("the licence file is missing")


def roll_back(site: Site, console: Console) -> None:
    console.go("Applications", "worker")
    console.press("Roll back")
    expect(console.dialog).to_contain_text("Roll back worker to deploy 1?")
    console.confirm("Roll back", "quorate app rollback worker")
    assert "sleep" in site.ada.run("app", "show", "worker")
    until("worker runs again", lambda: site.ready_on("worker"))
    site.audited("roll back", "worker")
    console.go("Applications", "worker", "Deploys")
    rows = console.main.get_by_role("row")
    expect(rows.filter(has_text="rollback")).to_contain_text("current")
    expect(rows.filter(has_text="failed")).to_contain_text("the licence file is missing")
    console.press("Return to this")
    console.confirm("Roll back", "quorate app rollback worker 1")


def move_an_application(site: Site, console: Console) -> None:
    target = "cai" if site.ready_on("mailer") == {"ben"} else "ben"
    console.go("Applications", "mailer")
    console.press("Move")
    console.dialog.get_by_label("To the node").select_option(label=target)
    console.confirm("Move", f"quorate app move mailer {target}")
    until("mailer has moved", lambda: site.ready_on("mailer") == {target})
    console.shows("Switchover from")
    site.audited("move", "mailer")


def drain_a_node(site: Site, console: Console) -> None:
    (name,) = site.ready_on("mailer")
    console.go("Nodes", name)
    console.press("Drain")
    console.confirm("Drain", f"quorate node drain {name}")
    assert name not in site.ready_on("mailer") | site.ready_on("web")
    console.press("Uncordon")
    console.confirm("Uncordon", f"quorate node uncordon {name}")
    assert not any(it["cordoned"] or it["draining"] for it in site.ada.documents("node", "list"))
    site.audited("drain", "")


def stop_and_start_by_keyboard(site: Site, console: Console) -> None:
    keyboard = console.page.keyboard

    def choose(label: str) -> None:
        def has_reached() -> bool:
            keyboard.press("Tab")
            return str(console.page.evaluate("document.activeElement.innerText")).strip() == label

        until(f"Tab reaches {label}", has_reached)
        keyboard.press("Enter")

    console.go("Applications")
    keyboard.press("/")
    keyboard.type("mail")
    expect(console.main.get_by_role("rowheader")).to_have_text(["mailer"])
    choose("mailer")
    choose("Stop")
    expect(console.dialog).to_contain_text("it serves nothing until it is started again")
    # The focus begins on Cancel.
    keyboard.press("Enter")
    expect(console.dialog).to_have_count(0)
    assert site.ready_on("mailer")
    keyboard.press("Enter")
    choose("Stop")
    until("mailer stops", lambda: not site.ready_on("mailer"))
    choose("Start")
    choose("Start")
    until("mailer starts", lambda: site.ready_on("mailer"))
    site.audited("stop", "mailer")


def restore_to_a_point_in_time(site: Site, console: Console) -> None:
    assert site.ready_on("shop") == {"ada"}
    until("shop has a history", lambda: site.orders()[-1] - site.orders()[0] > 4 * RESTORE_POINT_S)
    before = site.orders()
    point = int(time.time()) - RESTORE_POINT_S
    # This node is not the primary.
    console.page.goto(f"http://{site.nodes['ben'].http}/")
    console.go("Applications", "shop", "Restore")
    console.press("12 hours ago")
    console.press("Review restore")
    expect(console.main.locator(".notice.bad")).to_contain_text("On ada: this node has no history")
    console.main.get_by_label("Time (UTC)").fill(f"{datetime.fromtimestamp(point, UTC):%FT%T}".removesuffix(":00"))
    console.press("Review restore")
    expect(console.dialog).to_contain_text("All later commits are undone")
    console.confirm("Restore", f"quorate app restore shop --at '{datetime.fromtimestamp(point, UTC):%F %T}'")
    until("shop runs again", lambda: site.ready_on("shop"))
    kept = set(site.orders())
    assert before[-1] > point
    assert not kept & {at for at in before if at > point}
    assert kept >= {at for at in before if at < point - 2 * RESTORE_POINT_S}
    site.audited("restore", "shop")
    site.ada.run("app", "stop", "shop")
    expect(console.main.get_by_role("button", name="Start", exact=True)).to_be_visible()
    expect(console.main.get_by_role("slider")).to_be_visible()
    console.go("Applications", "shop", "Logs")
    expect(console.main.get_by_label("Node")).to_contain_text("ada")
    site.ada.run("app", "start", "shop")
    until("shop runs again", lambda: site.ready_on("shop"))


def restore_on_a_node_without_a_replica(site: Site, _: Console) -> None:
    with Node(site.ada.binary, site.home / "desk") as desk:
        desk.start().join(site.ada)
        site.ada.retry("cluster", "add", desk.id, "--learner")
        point = time.time()
        until("shop has later restore points", lambda: site.orders()[-1] > point + 2 * RESTORE_POINT_S)
        before = site.orders()
        site.ada.run("app", "stop", "shop")
        at = int(point) + RESTORE_POINT_S
        view = f"http://{desk.http}/#/apps/shop/data?at={datetime.fromtimestamp(at, UTC):%FT%T}"
        with site.console(view) as console:
            console.press("Review restore")
            console.confirm("Restore", "quorate app restore shop --at")
            console.press("Start")
            console.confirm("Start", "quorate app start shop")
        until("shop runs again", lambda: site.ready_on("shop"))
        site.ada.retry("app", "move", "shop", "ada")
        until("shop runs on ada", lambda: site.ready_on("shop") == {"ada"})
        kept = set(site.orders())
        assert before[0] in kept
        assert not kept & {it for it in before if it > at}
        site.ada.run("cluster", "remove", desk.id)
        site.ada.run("remove", desk.id)


def edit_a_registry_key(site: Site, console: Console) -> None:
    site.ada.run("reg", "put", "config/mode", "active")
    console.go("Registry", "config/", "mode")
    console.press("Edit")
    console.dialog.get_by_label("Value").fill("mine")
    site.ada.run("reg", "put", "config/mode", "theirs")
    console.dialog.get_by_role("button", name="Save").click()
    expect(console.dialog.get_by_role("alert")).to_contain_text("has changed since it was shown")
    assert site.ada.text("reg", "get", "config/mode") == "theirs"
    console.page.keyboard.press("Escape")
    expect(console.dialog.get_by_role("alert")).to_contain_text("not saved")
    console.page.keyboard.press("Escape")
    expect(console.main.locator("pre")).to_have_text("theirs")
    console.press("Edit")
    console.dialog.get_by_label("Value").fill("mine")
    console.confirm("Save", "quorate reg put --prev-revision")
    assert site.ada.text("reg", "get", "config/mode") == "mine"
    site.ada.run("reg", "put", "config/mode", "a=1\r\nb=2")
    expect(console.main.locator("pre")).to_contain_text("b=2")
    console.press("Edit")
    console.dialog.get_by_label("Value").fill("a=1\nb=3")
    console.confirm("Save", "quorate reg put --prev-revision")
    assert site.ada.json("reg", "get", "config/mode")["value"] == "a=1\r\nb=3"


def resolve_a_conflict(site: Site, console: Console) -> None:
    with Node(site.ada.binary, site.home / "laptop") as laptop:
        laptop.start().join(site.ada)
        laptop.run("sync")
        laptop.stop()
        laptop.run("put", "motd", "from the laptop")
        site.ada.run("put", "motd", "from ada")
        laptop.start()
        until("the writes conflict", lambda: len(site.ada.documents("heads", "motd")) == 2)
        site.ada.run("remove", laptop.id)
    console.go("Stores", "main", "motd")
    console.main.get_by_role("row", name="from the laptop").get_by_role("button", name="Keep").click()
    console.confirm("Keep this value", "quorate put motd 'from the laptop'")
    assert [it["value"] for it in site.ada.documents("heads", "motd")] == ["from the laptop"]


def create_and_revoke_a_token(site: Site, console: Console) -> None:
    console.go("Tokens")
    console.press("New token")
    console.dialog.get_by_label("Name").fill("visitor")
    console.confirm("Create", "quorate token create visitor --read-only --expires 90d")
    token = console.dialog.locator(".command code").inner_text()
    console.page.keyboard.press("Escape")
    with site.console(f"http://{site.ada.http}/console/", is_remote=True) as visitor:
        visitor.sign_in(token)
        expect(visitor.page.get_by_role("banner")).to_contain_text("Signed in as visitor, read-only")
        console.main.get_by_role("row", name="visitor").get_by_role("button", name="Revoke").click()
        console.confirm("Revoke", "quorate token revoke")
        expect(visitor.main.get_by_role("heading", level=1)).to_have_text("Sign in")
    site.audited("revoke token", "")


def sign_in_with_a_link(site: Site, _: Console) -> None:
    link = site.ada.text("console", "--no-browser")
    with site.console(link, is_remote=True) as owner:
        expect(owner.page.get_by_role("banner")).to_contain_text("You are the node's owner")
        assert "code=" not in owner.page.url
    with site.console(link, is_remote=True) as latecomer:
        expect(latecomer.main.get_by_role("alert")).to_contain_text("has been used")


def add_a_node(site: Site, console: Console) -> None:
    console.go("Nodes")
    console.press("Add node")
    console.confirm("Create join token", "quorate join-token create --role learner --expires 1h")
    token, command = console.dialog.locator(".command code").all_inner_texts()
    console.page.keyboard.press("Escape")
    (site.home / "token").write_text(token)
    flags = command.replace("NAME", "dan").split()[2:]
    with Node(site.ada.binary, site.home / "dan", *flags).start(cwd=site.home) as dan:
        expect(console.main.get_by_role("row", name="dan")).to_contain_text("learner")
        console.go("Nodes", "dan")
        console.press("Remove from cluster")
        console.confirm("Remove", "quorate cluster remove dan")
        assert dan.id not in [it["node"] for it in site.ada.json("cluster", "status")["members"]]
        site.ada.run("remove", dan.id)
    site.audited("create join token", "")


def administer_a_node(site: Site, console: Console) -> None:
    def cai() -> Any:
        return next(it for it in site.ada.json("status")["health"]["nodes"] if it["node"] == site.nodes["cai"].id)

    site.ada.run("node", "label", "cai", "old=yes", "rack=b")
    console.go("Nodes", "cai")
    console.shows("old=yes")
    console.press("Edit labels")
    console.dialog.get_by_role("textbox").fill("rack=b disk=ssd")
    site.ada.run("node", "label", "cai", "rack=c")
    console.confirm("Save", "quorate node label cai disk=ssd --remove old")
    until("cai has both changes", lambda: cai()["labels"] == ["disk=ssd", "rack=c"])
    console.press("Cordon")
    console.confirm("Cordon", "quorate node cordon cai")
    until("cai is cordoned", lambda: cai()["restriction"] == "cordoned")
    site.ada.run("node", "uncordon", "cai")
    site.ada.run("cluster", "transfer-leader", "ada")
    console.press("Make leader")
    console.confirm("Make leader", "quorate cluster transfer-leader cai")
    until("cai leads", lambda: cai()["role"] == "leader")
    for name in ("carl", "cai"):
        console.press("Rename")
        console.dialog.get_by_role("textbox").fill(name)
        console.confirm("Rename", f"quorate name {site.nodes['cai'].id[:10]} {name}")
        assert cai()["name"] == name


def snapshot_and_remove_an_application(site: Site, console: Console) -> None:
    (site.home / "snapshots").mkdir()
    definition = f'run = ["sleep", "1000000"]\ndatabase.main.path = "main.db"\nsnapshots.to = "{site.home}/snapshots"'
    site.apply("notes", definition)
    until("notes runs", lambda: site.ready_on("notes"))
    console.go("Applications", "notes", "Restore")
    console.press("Take snapshot")
    console.confirm("Take snapshot", "quorate app snapshot create notes")
    console.shows(site.ada.json("app", "snapshot", "list", "notes")["snapshots"][0]["id"])
    console.press("Restart")
    console.confirm("Restart", "quorate app restart notes")
    site.audited("restart", "notes")
    console.go("Applications", "notes", "Definition")
    console.press("Remove")
    console.confirm("Remove", "quorate app remove notes")
    assert not site.ada.succeeds("app", "show", "notes")


def deregister_a_service(site: Site, console: Console) -> None:
    site.ada.run("service", "register", "postgres", "--id", "db1", "--port", "5432", "--ttl", "10m")
    console.go("Services", "postgres")
    console.press("Deregister")
    console.confirm("Deregister", "quorate service deregister postgres db1")
    until("the service is gone", lambda: "postgres" not in site.ada.run("service", "list"))


def write_to_a_new_store(site: Site, console: Console) -> None:
    console.go("Stores")
    console.press("New store")
    console.dialog.get_by_label("Name").fill("orders")
    console.confirm("Create", "quorate store create orders")
    console.go("Stores", "orders")
    console.shows("There are no keys here")
    console.press("New key")
    console.dialog.get_by_label("Key").fill("first")
    console.dialog.get_by_label("Value").fill("1")
    console.confirm("Create", "quorate --store orders put first 1")
    assert site.ada.text("--store", "orders", "get", "first") == "1"


# In this order: the first four share an application.
TASKS = [
    run_an_application,
    edit_a_definition,
    find_why_an_application_is_down,
    roll_back,
    move_an_application,
    drain_a_node,
    stop_and_start_by_keyboard,
    restore_to_a_point_in_time,
    restore_on_a_node_without_a_replica,
    edit_a_registry_key,
    resolve_a_conflict,
    create_and_revoke_a_token,
    sign_in_with_a_link,
    add_a_node,
    administer_a_node,
    snapshot_and_remove_an_application,
    deregister_a_service,
    write_to_a_new_store,
]
