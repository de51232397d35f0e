"""The views of optional features, each with that feature in use."""

import os
import subprocess
from contextlib import suppress
from urllib.request import urlopen

from console_site import Console, Site
from console_views import Inspector
from playwright.sync_api import expect
from quorate_harness import Node, Process, until


def locks_leases_and_history(site: Site, console: Console, inspector: Inspector) -> None:
    # Earlier values are kept from feature level 3 on.
    site.ada.retry("cluster", "upgrade")
    lease = site.ada.json("reg", "lease", "grant", "--ttl", "1h")["lease"]
    site.ada.run("reg", "put", "leased", "first", "--lease", lease)
    console.go("Registry", "leased")
    console.press("Edit")
    console.dialog.get_by_label("Value").fill("second")
    console.confirm("Save", f"--lease {lease}")
    expect(console.main.get_by_role("cell", name="first")).to_be_visible()
    assert site.ada.json("reg", "get", "leased")["lease"] == lease
    with Process(site.home / "leader.log").spawn(*site.nodes["ben"].command("leader", "nightly")) as holder:
        console.go("Registry", "Locks")
        console.main.get_by_role("searchbox").fill("nightly")
        expect(console.main.get_by_role("link", name="ben")).to_be_visible()
        inspector.inspect(console, "used lock")
        console.press("Step down")
        console.confirm("Step down", "quorate stepdown nightly")
        until("the holder exits", lambda: not holder.is_running())
        assert "asked to step down" in holder.log_tail()


def zones(site: Site, console: Console, inspector: Inspector) -> None:
    site.apply("ledger", 'run = ["sleep", "1000000"]\ndatabase.main = { path = "main.db", copies = 1 }')
    until("ledger runs", lambda: site.ready_on("ledger"))
    console.page.get_by_text("Not in use").click()
    console.go("Zones")
    console.press("Invite a standby")
    console.dialog.get_by_label("Application").select_option("ledger")
    console.confirm("Create ticket", "quorate zone invite ledger")
    ticket = console.dialog.locator(".command code").inner_text()
    console.page.keyboard.press("Escape")
    far = Node(site.ada.binary, site.home / "far", "--apps")
    with far.start(), site.console(f"http://{far.http}/console/#/registry") as standby:
        standby.press("Create cluster")
        standby.confirm("Create cluster", "quorate cluster init")
        standby.open("zones")
        standby.press("Follow a zone")
        standby.dialog.get_by_label("Zone ticket").fill(ticket)
        standby.confirm("Follow", "quorate zone follow")
        expect(standby.main.get_by_role("cell", name="current")).to_be_visible()
        inspector.inspect(standby, "used zones")
        standby.press("Promote")
        standby.confirm("Switch over", "quorate zone promote ledger --lossless")
        expect(standby.dialog).to_have_count(0)
        assert far.json("zone", "status", "ledger")["state"] == "owns"
        standby.press("Stop replicating")
        standby.confirm("Stop replicating", "quorate zone part ledger")
        standby.shows("No application is replicated")
    site.ada.run("app", "remove", "ledger")


def backups_and_mirrors(site: Site, _: Console, inspector: Inspector) -> None:
    (site.home / "backups").mkdir()
    mirror = Node(site.ada.binary, site.home / "mirror", "--quota", "1GB")
    node = Node(site.ada.binary, site.home / "edge", "--backup", f"{site.home}/backups/")
    with mirror.start(subcommand="mirror serve"), node.start():
        node.run("mirror", "use", mirror.text("mirror", "token", node.id))
        with site.console(f"http://{node.http}/") as console:
            console.go("Backups")
            console.press("Back up now")
            console.confirm("Back up", "quorate backup create")
            console.shows(node.json("status")["backup"]["last"]["id"])
            inspector.inspect(console, "used backups")
            console.go("Mirrors")
            expect(console.main.get_by_role("row", name=mirror.id[:10])).to_contain_text("connected")
            console.press("Audit")
            console.confirm("Audit", "quorate mirror audit")
            console.shows(node.json("mirror", "list")["audit"])
            inspector.inspect(console, "used mirrors")
        with site.console(f"http://{mirror.http}/") as console:
            console.go("Mirrors")
            console.shows(node.json("status")["store"][:10])
            inspector.inspect(console, "used mirror host")


def rollouts(site: Site, _: Console, inspector: Inspector) -> None:
    home = site.home / "rollout"
    home.mkdir()
    node = Node(site.ada.binary, home / "node", "--rollout", home / "rollout.toml")
    # The maintainer's key is kept in the user's home.
    node.env = {"HOME": str(home), "PATH": os.environ["PATH"]}
    node.run("rollout", "keys", "new")
    (home / "app-1.2.0").write_text("1.2.0")
    (home / "rollout.toml").write_text(f"""
        network = "demo"
        follow = ["{node.text("rollout", "keys", "show")}"]
        quorum = 1
        artifact = {{ source = "{home}/app-{{version}}", place = "{home}/app" }}
        action.run = ["true"]
    """)
    with node.start(), site.console(f"http://{node.http}/") as console:
        console.go("Rollouts")
        console.press("Pause")
        console.confirm("Pause", "quorate rollout hold")
        node.run("rollout", "sign", "upgrade", "--version=1.2.0", "--artifact", home / "app-1.2.0", "--network=demo")
        release = console.main.get_by_role("row", name="1.2.0")
        expect(release).to_contain_text("paused")
        assert not (home / "app").exists()
        console.press("Resume")
        console.confirm("Resume", "quorate rollout resume")
        expect(release).to_contain_text("success")
        assert (home / "app").read_text() == "1.2.0"
        inspector.inspect(console, "used rollouts")


def jobs(site: Site, console: Console, inspector: Inspector) -> None:
    site.apply(
        "reports",
        'run = ["sleep", "1000"]\nrelease = ["echo", "migrated"]\n'
        'job.daily = { schedule = "* * * * *", run = ["sh", "-c", "echo \'<b>late</b>\'; exit 3"] }',
    )
    until(
        "the job has run", lambda: '"code":3' in site.ada.run("--json", "app", "status", "reports").replace(" ", ""), 90
    )
    console.go("Applications", "reports", "Jobs")
    console.shows("<b>late</b>")
    console.shows("migrated")
    inspector.inspect(console, "used jobs")
    site.ada.run("app", "remove", "reports")


def faults(site: Site, console: Console, inspector: Inspector) -> None:
    expect(console.main.get_by_role("heading", name="Inject faults")).to_have_count(0)
    dev = [site.ada.binary, "dev", "--dir", site.home / "dev"]
    shop = "http://127.0.0.1:8080/"

    def orders() -> bytes:
        with suppress(OSError), urlopen(shop) as response:
            return bytes(response.read())
        return b""

    with Process(site.home / "dev.log").spawn(*dev, "--sample", "--port", "24470"):
        until("the sample runs", orders)
        subprocess.run([*dev, "n1", "app", "move", "shop", "n2"], check=True)
        status = [*dev, "n1", "app", "status", "shop"]
        until("it runs on n2", lambda: b"n2  ready" in subprocess.check_output(status))
        urlopen(shop + "order", b"").close()
        with site.console("http://127.0.0.1:24481/console/") as demonstration:
            row = demonstration.main.get_by_role("row").filter(has_text="n2")
            row.get_by_role("button", name="Kill").click()
            demonstration.confirm("Kill", "quorate dev kill n2")
            expect(row).to_contain_text("stopped")
            until("another node has the order", lambda: orders() == b"1 orders\n")
            demonstration.shows("Degraded")
            inspector.inspect(demonstration, "used faults")
            demonstration.press("Heal all")
            demonstration.confirm("Heal", "quorate dev heal")
            expect(row).to_contain_text("running")


FEATURES = [locks_leases_and_history, zones, backups_and_mirrors, rollouts, jobs, faults]
