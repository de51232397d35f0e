"""The status view: what it lists, its addresses, and who may read it."""

import re

from console_site import MARKUP, Console, Site
from console_views import Inspector, proxy
from playwright.sync_api import expect
from quorate_harness import Node, Process, until


def the_status_view(site: Site, console: Console, inspector: Inspector) -> None:
    site.apply("broken", 'run = ["false"]')
    with Process(site.home / "lock.log").spawn(*site.nodes["ben"].command("leader", MARKUP)):
        console.go("Status")
        apps = console.panel("Applications")
        expect(apps.get_by_role("rowheader").first).to_contain_text("broken")
        expect(apps.get_by_role("row", name="broken")).to_contain_text(re.compile(r"\d+ restarts?"))
        expect(apps.get_by_role("row", name="shop")).to_contain_text(re.compile(r"Database main: \d in sync"))
        expect(console.panel("Latest moves")).to_contain_text("started on")
        expect(console.panel("Nodes").get_by_role("row", name="ben")).to_contain_text("KiB")
        expect(console.panel("Nodes")).to_contain_text("Peer traffic")
        expect(console.panel("Locks and leaders").get_by_role("row", name=MARKUP)).to_contain_text("ben")
        expect(console.panel("This node")).to_contain_text("Flight recorder")
        assert console.page.locator("img").count() == 0
        assert "Merkle root" not in console.main.inner_text()
        root = site.ada.json("proof", "root")["root"]
        console.shows(f"Merkle root {root[:10]}")
        inspector.inspect(console, "used status")
        console.main.get_by_role("searchbox").fill("mailer")
        expect(apps.get_by_role("rowheader")).to_have_text([re.compile("mailer")])
        console.main.get_by_role("link", name="All checks").click()
        console.shows("this node is a member")
    site.ada.run("app", "remove", "broken")


def the_addresses_of_the_status_page(site: Site, console: Console, _: Inspector) -> None:
    for key in ("fruit/apple", "fruit/pear", "fruit/plum", "vegetable"):
        site.ada.run("put", key, "1")
    for anchor in ("status", "conflicts", "names"):
        console.page.goto(f"http://{site.ada.http}/#{anchor}")
        expect(console.panel("Locks and leaders")).to_be_visible()
        console.open("audit")
    console.page.goto(f"http://{site.ada.http}/?prefix=fruit/&after=fruit/apple")
    expect(console.main.get_by_role("rowheader")).to_have_text(["pear", "plum"])


def conflicts_and_a_secondary_store(site: Site, _: Console, inspector: Inspector) -> None:
    with Node(site.ada.binary, site.home / "home") as node, Node(site.ada.binary, site.home / "away") as away:
        away.start().join(node.start())
        node.run("store", "create", "plans")
        away.retry("--store", "plans", "put", "synced", "yes")
        away.stop()
        for it, value in ((node, "home"), (away, "away")):
            it.run("--store", "plans", "put", "holiday", value)
        away.start()
        until("the writes conflict", lambda: len(node.documents("--store", "plans", "heads", "holiday")) == 2)
        with site.console(f"http://{node.http}/#status") as owner:
            expect(owner.panel("Conflicts").get_by_role("row", name="holiday")).to_contain_text("plans")
        reader = node.text("token", "create", "reader", "--read-only")
        planner = node.text("--store", "plans", "token", "create", "planner")
        with proxy(node.http, "/kv") as address, site.console(f"{address}/#status") as console:
            console.sign_in(planner)
            expect(console.main.get_by_role("alert")).to_contain_text("token")
            console.sign_in(reader)
            plans = console.panel("Stores").get_by_role("row", name="plans")
            expect(plans.locator("[data-label=Conflicts]")).to_have_text("1")
            assert "holiday" not in console.main.inner_text()
            plans.get_by_role("link").click()
            expect(console.main.get_by_role("heading", level=1)).to_have_text("Sign in to plans")
            console.sign_in(reader)
            expect(console.main.get_by_role("alert")).to_contain_text("token")
            console.sign_in(planner)
            conflict = console.panel("Conflicts").get_by_role("link", name="holiday")
            expect(conflict).to_be_visible()
            inspector.inspect(console, "used secondary store")
            conflict.click()
            choices = console.panel("Conflicting values")
            choices.get_by_role("row", name="away").get_by_role("button", name="Keep").click()
            console.confirm("Keep this value", "quorate --store plans put holiday away")
            assert [it["value"] for it in node.documents("--store", "plans", "heads", "holiday")] == ["away"]
            console.open("status")
            expect(console.panel("Nodes")).to_be_visible()
            expect(console.panel("Conflicts")).to_have_count(0)
            assert console.page.evaluate("[...document.links].every((it) => it.pathname.startsWith('/kv/'))")


STATUS = [the_status_view, the_addresses_of_the_status_page, conflicts_and_a_secondary_store]
