"""A cluster with applications, and a browser that operates it as a person would: by names and labels."""

import json
import sqlite3
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from os.path import getmtime
from pathlib import Path

from playwright.sync_api import Browser, Locator, Page, expect
from quorate_harness import TIMEOUT_S, Node, form_cluster, free_address, until

NAMES = ("ada", "ben", "cai")
MARKUP = "<img src=x onerror=alert(1)>"
SIGN_IN = """{
    const token = TOKENS[location.origin];
    if (token) sessionStorage.setItem('quorate-token', token);
}"""
DEFINITIONS = {
    "shop": f"""
        run = ["{sys.executable}", "{Path(__file__).resolve().with_name("console_program.py")}", "{MARKUP}"]
        database.main.path = "main.db"
        health.disk = {{ run = ["true"], every = "2s" }}
        service.shop = {{ port = 8080, tags = ["public"] }}
        place.prefer = ["rack=a"]
    """,
    "web": """
        run = ["sleep", "1000000"]
        mode = "pool"
        count = 2
        service.web = { port = 8081, tags = ["public", "v2"] }
    """,
    "mailer": 'run = ["sleep", "1000000"]',
}


@dataclass
class Site:
    """Three voters that run applications. The browser talks to `ada`."""

    home: Path
    nodes: dict[str, Node]
    browser: Browser

    @property
    def ada(self) -> Node:
        return self.nodes["ada"]

    def apply(self, name: str, definition: str) -> None:
        file = self.home / f"{name}.toml"
        file.write_text(f'name = "{name}"\n{definition}')
        self.ada.run("app", "apply", file)

    def ready_on(self, app: str) -> set[str]:
        """Returns the names of the nodes on which an application is ready."""
        status = self.ada.attempt("--json", "app", "status", app).stdout
        ready = {it["node"] for it in json.loads(status or "{}").get("instances", []) if it["state"] == "ready"}
        return {name for name, node in self.nodes.items() if node.id in ready}

    def orders(self) -> list[float]:
        """Returns the times at which `shop` has committed on `ada`."""
        with closing(sqlite3.connect(f"file:{self.ada.data}/apps/shop/files/main.db?mode=ro", uri=True)) as database:
            return [at for (at,) in database.execute("SELECT at FROM orders")]

    def audited(self, action: str, subject: str) -> None:
        """Waits for the record of a change that the owner made over HTTP."""

        def is_recorded() -> bool:
            records = self.ada.documents("audit", "--action", action, "--subject", subject)
            found = [(it["actor"], it["source"].split()[0], it["outcome"]) for it in records if it["source"]]
            return ("owner", "http", "succeeded") in found

        until(f"the audit log has `{action} {subject}`", is_recorded)

    def owner_tokens(self) -> dict[str, str]:
        """Returns the owner's token of each node that has run, by its URL."""
        files = sorted([*self.home.glob("*/http.headers"), *self.home.glob("*/*/http.headers")], key=getmtime)
        return {it.read_text().split()[-1]: it.with_name("owner.token").read_text().strip() for it in files}

    @contextmanager
    def console(self, address: str = "", is_remote: bool = False) -> Iterator["Console"]:
        """Opens the console in a new profile, and fails if a script throws or the page's policy blocks anything."""
        with self.browser.new_context(viewport={"width": 1280, "height": 800}) as context:
            context.set_default_timeout(TIMEOUT_S * 1000)
            if not is_remote:
                context.add_init_script(SIGN_IN.replace("TOKENS", json.dumps(self.owner_tokens())))
            page = context.new_page()
            errors: list[str] = []
            page.on("pageerror", lambda error: errors.append(str(error)))
            page.on("dialog", lambda dialog: errors.append(f"a script ran: {dialog.message}"))
            page.on("console", lambda it: errors.append(it.text) if "Content Security" in it.text else None)
            page.goto(address or f"http://{self.ada.http}/")
            try:
                yield Console(page)
            except Exception as failure:
                failure.add_note(f"errors: {errors}\nthe page shows: {page.inner_text('body')}")
                raise
            assert not errors, errors


@dataclass
class Console:
    page: Page

    @property
    def main(self) -> Locator:
        return self.page.get_by_role("main")

    @property
    def dialog(self) -> Locator:
        return self.page.get_by_role("dialog")

    def panel(self, title: str) -> Locator:
        return self.main.locator("section.panel").filter(has=self.page.get_by_role("heading", name=title, exact=True))

    def graph(self, title: str) -> Locator:
        return self.main.get_by_role("figure").filter(has=self.page.get_by_text(title, exact=True))

    def go(self, section: str, *links: str) -> None:
        """Opens a section, and follows links from there."""
        sections = self.page.get_by_role("navigation", name="Sections")
        sections.get_by_role("link", name=section).click()
        expect(sections.get_by_role("link", name=section)).to_have_attribute("aria-current", "page")
        if section not in ("Overview", "Status"):
            expect(self.main.get_by_role("heading", level=1)).to_have_text(section)
        for link in links:
            self.main.get_by_role("link", name=link, exact=True).first.click()

    def open(self, view: str) -> None:
        """Opens a view by its address, and waits for its data."""
        self.page.evaluate("view => { location.hash = view }", f"#/{view}")
        self.page.evaluate("new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)))")
        expect(self.main.get_by_role("heading", level=1)).to_be_visible()
        expect(self.main.locator(".loading")).to_have_count(0)

    def press(self, label: str) -> None:
        self.main.get_by_role("button", name=label, exact=True).click()

    def confirm(self, verb: str, command: str) -> None:
        """Checks the command that the dialog shows, confirms it, and waits until it has succeeded."""
        expect(self.dialog.locator(".command code")).to_contain_text(command)
        confirmation = self.dialog.get_by_role("button", name=verb, exact=True)
        confirmation.click()
        expect(self.dialog.get_by_role("button", name="Working…").or_(confirmation)).to_have_count(0)

    def shows(self, text: str) -> None:
        expect(self.main).to_contain_text(text)

    def sign_in(self, token: str) -> None:
        self.page.get_by_label("Access token").fill(token)
        self.press("Sign in")


@contextmanager
def running_site(binary: Path, home: Path, browser: Browser) -> Iterator[Site]:
    with ExitStack() as stack:
        nodes = {}
        for name in NAMES:
            node = Node(binary, home / name, "--apps", listen=free_address(), http=free_address())
            nodes[name] = stack.enter_context(node).start()
        form_cluster(list(nodes.values()))
        site = Site(home, nodes, browser)
        for name, node in nodes.items():
            site.ada.run("name", node.id, name)
        site.ada.retry("node", "label", "ada", "rack=a")
        site.ada.retry("backup", "disable")
        for name, definition in DEFINITIONS.items():
            site.apply(name, definition)
        until("the applications are ready", lambda: all(site.ready_on(name) for name in DEFINITIONS))
        yield site
