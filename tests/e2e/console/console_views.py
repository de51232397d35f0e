"""What must hold for every view: accessible, no wider than the screen, text stays text, and usable in an outage."""

import http.client
import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Literal

from console_site import MARKUP, Console, Site
from playwright.sync_api import expect
from quorate_harness import TIMEOUT_S, until

VIEWS = [
    "overview",
    "status",
    "apps",
    "apps/shop",
    "apps/shop/deploys",
    "apps/shop/logs",
    "apps/shop/definition",
    "apps/shop/placement",
    "apps/shop/data",
    "nodes",
    "nodes/ada",
    "nodes/cai",
    "services",
    "services/web",
    "registry",
    "registry?key=config/mode",
    "registry?locks=yes",
    "stores",
    "stores/main",
    "stores/main?key=motd",
    "backups",
    "zones",
    "rollouts",
    "mirrors",
    "secrets",
    "tokens",
    "audit",
]
SCREENS: list[tuple[str, int, int, Literal["light", "dark"]]] = [
    ("desktop", 1280, 800, "light"),
    ("phone", 390, 844, "dark"),
]
FINDINGS = """async () => (await axe.run()).violations.map(
    (it) => `${it.id} (${it.impact}): ${it.nodes.map((node) => node.html.slice(0, 120)).join(' | ')}`)"""


@dataclass
class Inspector:
    """Takes screenshots, and collects the findings of axe-core, so that one run reports them all."""

    axe: Path
    pictures: Path
    findings: list[str] = field(default_factory=list)

    def inspect(self, console: Console, name: str) -> None:
        page = console.page
        if page.evaluate("typeof axe") == "undefined":
            page.evaluate(self.axe.read_text())
        for screen, width, height, scheme in SCREENS:
            page.set_viewport_size({"width": width, "height": height})
            page.emulate_media(color_scheme=scheme)
            page.screenshot(path=self.pictures / f"{re.sub(r'[^a-z]+', '-', name)}-{screen}.png", caret="initial")
            findings = page.evaluate(FINDINGS)
            if page.evaluate("document.documentElement.scrollWidth") > width:
                findings.append("wider than the screen")
            self.findings += [f"{name} on a {screen}: {it}" for it in findings]
        page.set_viewport_size({"width": SCREENS[0][1], "height": SCREENS[0][2]})

    def inspect_all(self, console: Console, state: str) -> None:
        for view in VIEWS:
            console.open(view)
            self.inspect(console, f"{state} {view}")


def healthy_views(site: Site, console: Console, inspector: Inspector) -> None:
    site.ada.run("reg", "put", "config/mode", "active")
    site.ada.run("put", "motd", "hello")
    expect(console.main.get_by_role("heading", level=1)).to_have_text("Healthy")
    sections = console.page.get_by_role("navigation", name="Sections").get_by_role("link")
    used = ["Overview", "Status", "Applications", "Nodes", "Services", "Registry", "Stores", "Secrets", "Tokens"]
    expect(sections).to_have_text([*used, "Audit log"])
    inspector.inspect_all(console, "healthy")
    console.open("apps/shop/definition")
    console.press("Edit")
    editor = console.dialog.get_by_label("Definition")
    editor.fill(editor.input_value().replace('ttl = "5s"', 'ttl = "3s"'))
    inspector.inspect(console, "dialog")


def graphs_have_axes(_: Site, console: Console, inspector: Inspector) -> None:
    console.open("apps/shop")
    memory = console.graph("Memory on ada")
    expect(memory.locator(".values span")).to_have_text([re.compile(r"^[\d.]+ MiB$")] * 2 + [re.compile("^0 B$")])
    expect(console.graph("CPU on ada").locator(".values span")).to_have_text([re.compile(r"^\d+ %$")] * 3)
    expect(memory.locator(".times text").first).to_have_text(re.compile(r"^\d\d:\d\d(:\d\d)?$"))
    # The end of the curve, read off the axis, is the latest value.
    top, line, latest = memory.evaluate(
        """(it) => [it.querySelector('.values span').textContent,
            [...it.querySelectorAll('.line')].at(-1).getAttribute('d'), it.querySelector('strong').textContent]"""
    )
    height = 1 - float(line.removesuffix("h0").split()[-1]) / 100
    assert abs(height * float(top.split()[0]) - float(latest.split()[0])) < 0.1, (top, line, latest)
    console.graph("Commits").scroll_into_view_if_needed()
    expect(console.graph("Commits").locator(".times text").first).to_be_visible()
    inspector.inspect(console, "graphs")


def markup_stays_text(site: Site, console: Console, _: Inspector) -> None:
    site.ada.run("put", MARKUP, f"{MARKUP}\u202e")
    site.ada.run("reg", "put", MARKUP, MARKUP)
    site.ada.run("token", "create", "marked", "--prefix", MARKUP)
    for view in ["registry", "apps/shop/definition", "apps/shop/logs", "tokens", "stores/main"]:
        if view.endswith("logs"):
            site.ada.run("app", "restart", "shop")
        console.open(view)
        console.shows(MARKUP)
        assert console.page.locator("img").count() == 0, view
    console.main.get_by_role("link", name=MARKUP).click()
    expect(console.main.locator("pre")).to_have_text(f"{MARKUP}\\u{{202e}}")
    console.press("Delete")
    console.confirm("Delete", f"quorate delete '{MARKUP}'")
    assert not site.ada.succeeds("get", MARKUP)


def every_key_is_on_one_page(site: Site, console: Console, _: Inspector) -> None:
    folders = [f"f{n:02}/" for n in range(30)]
    keys = [f"k{n:02}" for n in range(70)]
    paths = [f"{folder}{n}" for folder in folders for n in range(60)] + keys
    site.ada.run("import", "-", input="".join(f'{{"key":"many/{it}","value":"1"}}\n' for it in paths))
    console.go("Stores", "main", "many/")
    names = console.main.get_by_role("rowheader")
    listed: list[str] = []
    while True:
        expect(names.first).to_have_text((folders + keys)[len(listed)])
        listed += names.all_inner_texts()
        following = console.main.get_by_role("link", name="Next")
        if following.count() == 0:
            break
        following.click()
    assert listed == folders + keys


@contextmanager
def proxy(upstream: str, prefix: str) -> Iterator[str]:
    """Serves a node under a path, and nothing outside it."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            if not self.path.startswith(f"{prefix}/"):
                self.send_error(404)
                return
            connection = http.client.HTTPConnection(upstream, timeout=TIMEOUT_S)
            body = self.rfile.read(int(self.headers.get("Content-Length", "0")))
            connection.request(self.command, self.path.removeprefix(prefix), body or None, dict(self.headers))
            response = connection.getresponse()
            self.send_response(response.status)
            for name, value in response.getheaders():
                if name != "transfer-encoding":
                    self.send_header(name, value)
            self.end_headers()
            self.wfile.write(response.read())
            connection.close()

        do_PUT = do_POST = do_GET

        def log_message(self, format: str, *args: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}{prefix}"
        finally:
            server.shutdown()


def tokens_behind_a_proxy(site: Site, _: Console, inspector: Inspector) -> None:
    reader = site.ada.text("token", "create", "reader", "--read-only")
    writer = site.ada.text("token", "create", "writer")
    with proxy(site.ada.http, "/kv") as address, site.console(f"{address}/console") as console:
        console.sign_in("wrong")
        expect(console.main.get_by_role("alert")).to_contain_text("token")
        inspector.inspect(console, "sign in")
        console.sign_in(reader)
        expect(console.page.get_by_role("banner")).to_contain_text("Signed in as reader, read-only")
        for view in VIEWS:
            console.open(view)
            labels = {it.strip() for it in console.main.get_by_role("button").all_inner_texts()}
            assert labels <= {"Copy"}, f"{view} offers {labels}"
        assert not site.ada.documents("audit", "--action", "access"), "the console tried what it may not do"
        console.page.get_by_role("button", name="Sign out").click()
        console.sign_in(writer)
        console.go("Stores", "main")
        console.press("New key")
        console.dialog.get_by_label("Key").fill("behind")
        console.dialog.get_by_label("Value").fill("a proxy")
        console.confirm("Create", "quorate put behind 'a proxy'")
        assert site.ada.text("get", "behind") == "a proxy"
        console.open("apps/shop")
        assert console.main.get_by_role("button").count() == 0


def an_admin_acts_behind_a_proxy(site: Site, _: Console, inspector: Inspector) -> None:
    admin = site.ada.text("token", "create", "alice", "--admin")
    with proxy(site.ada.http, "/kv") as address, site.console(f"{address}/console") as console:
        console.sign_in(admin)
        expect(console.page.get_by_role("banner")).to_contain_text("Signed in as alice, admin")
        console.open("apps/shop")
        console.shows("% of a core")
        inspector.inspect(console, "admin")
        console.press("Restart")
        console.confirm("Restart", "quorate app restart shop")
        until("the audit log has the name", lambda: "alice" in site.ada.run("audit", "--action", "restart application"))


def agrees_with_status(site: Site, console: Console, verdict: str) -> None:
    """Waits until the console has this verdict, and gives each of its causes in the words of `status`."""

    def agrees() -> bool:
        health = site.ada.json("status")["health"]
        causes = [it["finding"].replace("`", "") for it in health["problems"]]
        shown = console.main.locator(".checks li > span").all_inner_texts()
        title = console.main.get_by_role("heading", level=1).inner_text()
        return (health["verdict"], title.lower(), causes) == (verdict, verdict, shown)

    console.open("overview")
    until(f"the console and `status` say {verdict}", agrees, interval_s=0.5)


def outages(site: Site, console: Console, inspector: Inspector) -> None:
    console.open("apps/shop")
    console.shows("Commits")
    console.open("nodes/cai")
    console.shows("Free disk space")
    site.nodes["cai"].kill()
    agrees_with_status(site, console, "failing")
    inspector.inspect_all(console, "degraded")
    site.nodes["ben"].kill()
    console.open("overview")
    console.shows("No leader")
    agrees_with_status(site, console, "failing")
    inspector.inspect_all(console, "leaderless")
    console.open("status")
    expect(console.panel("Applications")).to_contain_text("the last state that it knew")
    expect(console.panel("Applications").get_by_role("row", name="shop")).to_contain_text("was ")
    console.open("registry?key=config/mode")
    expect(console.main.locator("pre")).to_have_text(site.ada.text("reg", "get", "config/mode", "--local"))
    console.open("apps/shop")
    console.shows("stored")
    console.open("stores/main?key=motd")
    console.press("Edit")
    console.dialog.get_by_label("Value").fill("no quorum")
    console.confirm("Save", "quorate put motd 'no quorum'")
    assert site.ada.text("get", "motd") == "no quorum"
    site.ada.stop()
    console.shows("The console is no longer updating")
    site.ada.start()
    agrees_with_status(site, console, "failing")
    console.open("registry")
    console.shows("The keys are on the disk")
    assert not site.ada.succeeds("service", "list")
    assert b"on its disk" in site.ada.attempt("reg", "get", "config/mode", "--local").stderr
    for node in site.nodes.values():
        if node is not site.ada:
            node.start()
    agrees_with_status(site, console, "healthy")


CHECKS = [
    healthy_views,
    graphs_have_axes,
    markup_stays_text,
    every_key_is_on_one_page,
    tokens_behind_a_proxy,
    an_admin_acts_behind_a_proxy,
    outages,
]
