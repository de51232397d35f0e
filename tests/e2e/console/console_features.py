"""The views of optional features, each with that feature in use."""

import json
import os
import re
import subprocess
import sys
from contextlib import closing, suppress
from http.client import HTTPConnection
from urllib.request import urlopen

from console_site import MARKUP, Console, Site
from console_views import Inspector
from playwright.sync_api import Response, expect
from quorate_harness import TIMEOUT_S, Node, Process, free_address, free_port, until


def locks_leases_and_history(site: Site, console: Console, inspector: Inspector) -> None:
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
        node.run("mirror", "use", mirror.text("mirror", "token", node.id), "--stores", "main", "--plaintext")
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


def secrets(site: Site, console: Console, inspector: Inspector) -> None:
    received = site.home / "received"
    responses: list[Response] = []
    console.page.on("response", lambda it: responses.append(it))

    def enter(value: str) -> None:
        field = console.dialog.get_by_label("Value")
        field.fill(value)
        expect(field).to_have_css("-webkit-text-security", "disc")
        assert "hush" not in console.dialog.inner_text()

    console.go("Secrets")
    console.press("New secret")
    console.dialog.get_by_label("Name").fill("not a name")
    enter("hush one")
    console.dialog.get_by_role("button", name="Set").click()
    expect(console.dialog.get_by_role("alert")).to_contain_text("name")
    console.dialog.get_by_label("Name").fill("LICENCE")
    console.confirm("Set", "quorate secret set LICENCE")
    site.audited("set secret", "LICENCE")
    script = f'printf %s "$LICENCE" > {received}; exec sleep 1000000'
    site.apply("licensed", f"run = ['sh', '-c', '{script}']\nsecrets = ['LICENCE']")
    until("the program has the value", lambda: received.exists() and received.read_text() == "hush one")
    expect(console.main.get_by_role("row", name="LICENCE")).to_contain_text("licensed")
    inspector.inspect(console, "used secrets")
    console.press("Replace")
    expect(console.dialog).to_contain_text("It is used by licensed")
    expect(console.dialog.get_by_label("Value")).to_have_value("")
    enter("hush two\nü")
    inspector.inspect(console, "secret dialog")
    console.confirm("Set", "quorate secret set LICENCE")
    until("the program has the new value", lambda: received.read_text() == "hush two\nü")
    answers = [it.text() for it in responses if "/v1/secrets" in it.url]
    assert answers and not any("hush" in it for it in [*answers, console.page.content(), site.ada.run("audit")])
    with site.console(f"http://{site.ada.http}/#/secrets", is_remote=True) as visitor:
        visitor.sign_in(site.ada.text("token", "create", "keys"))
        visitor.shows("LICENCE")
        expect(visitor.main.get_by_role("button")).to_have_count(0)
    site.ada.run("app", "remove", "licensed")
    console.press("Remove")
    console.confirm("Remove", "quorate secret remove LICENCE")
    assert not site.ada.documents("secret", "list")


def traffic_and_the_access_log(site: Site, _: Console, inspector: Inspector) -> None:
    ingress = free_address()
    port = free_port()
    flags = ["--apps", "--ingress", "--ingress-http", ingress, "--ingress-https", "off"]

    def status_of(method: str, path: str) -> int:
        with closing(HTTPConnection(ingress, timeout=TIMEOUT_S)) as connection:
            connection.request(method, path, headers={"Host": "site.test", "User-Agent": MARKUP})
            response = connection.getresponse()
            response.read()
            return response.status

    (site.home / "empty").mkdir()
    with Node(site.ada.binary, site.home / "front", *flags).start() as node:
        node.run("cluster", "init")
        run = json.dumps(
            [sys.executable, "-m", "http.server", "-b", "127.0.0.1", "-d", str(site.home / "empty"), str(port)]
        )
        definition = f'name = "site"\nrun = {run}\nhttp = {{ port = {port}, host = "site.test" }}'
        node.run("app", "apply", "-", input=definition)
        with site.console(f"http://{node.http}/#/apps/site/logs?log=access") as console:
            console.shows("No request yet")
            until("the site answers", lambda: status_of("GET", "/") == 200)
            console.open("apps/site")
            requests = console.graph("Requests")
            errors = console.graph("Errors")

            def shows_errors() -> bool:
                answers = [status_of("GET", "/"), status_of("GET", "/missing"), status_of("DELETE", "/")]
                assert answers == [200, 404, 501]
                rates = errors.locator(".legend b").all_inner_texts()
                return len(rates) == 2 and not {"0/s", "–"} & set(rates)

            until("both kinds of errors have a rate", shows_errors)
            expect(requests.locator("small")).to_contain_text(re.compile(r"Peak (?!0/s)[\d.]+/s"))
            expect(console.panel("Traffic").locator(".legend").last).to_have_text(re.compile(r"p99 [\d.]+ m?s"))
            inspector.inspect(console, "used traffic")
            console.main.get_by_role("link", name="Access log").click()
            log = console.main.get_by_role("region", name="Access log")
            expect(log).to_contain_text("501 DELETE site.test/")
            expect(log).to_contain_text(MARKUP)
            assert console.page.locator("img").count() == 0
            inspector.inspect(console, "used access log")
            console.main.get_by_role("searchbox").fill("/live")
            assert status_of("GET", "/live") == 404
            expect(log.locator("bdi")).to_have_text([re.compile("^404 GET site.test/live")])
            console.main.get_by_role("searchbox").fill("")
            console.main.get_by_label("Log", exact=True).select_option(label="Output")
            expect(console.main.get_by_role("region", name="Output")).to_contain_text('"GET /live HTTP/1.1"')
            node.run("app", "apply", "-", input=definition.replace(" }", ", access_log = false }"))
            console.main.get_by_label("Log", exact=True).select_option(label="Access log")
            expect(console.main.locator(".notice.bad")).to_contain_text("access_log")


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
            demonstration.shows("Failing")
            inspector.inspect(demonstration, "used faults")
            demonstration.press("Heal all")
            demonstration.confirm("Heal", "quorate dev heal")
            expect(row).to_contain_text("running")


FEATURES = [
    locks_leases_and_history,
    zones,
    backups_and_mirrors,
    rollouts,
    jobs,
    secrets,
    traffic_and_the_access_log,
    faults,
]
