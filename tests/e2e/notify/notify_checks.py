#!/usr/bin/env python3
"""Three nodes on loopback tell a mock server of 20 failures and recoveries, in every format.

cargo xtask python tests/e2e/notify/notify_checks.py BINARY [commands | servers | applications | quorum]...
"""

import json
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.request import urlopen

from quorate_harness import Node, form_cluster, free_address, until

TOKEN = "t0ken-in-the-url"
PASSWORD = "hunter2-of-the-program"
OUTPUT = "printed-by-the-program"
LABEL = "<!channel> @everyone ```"
CHATS = ("json", "slack", "discord", "ntfy")
APPLICATIONS = 16
PATIENCE_S = 120


@dataclass(frozen=True)
class Received:
    method: str
    name: str
    headers: dict[str, str]
    body: str


class Mock:
    """Accepts requests to `/NAME/TOKEN`, unless `statuses` has another answer for that name."""

    def __init__(self) -> None:
        self.received: list[Received] = []
        self.statuses: dict[str, int] = {}
        mock = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers.get("content-length", 0))).decode()
                name = self.path.split("/")[1]
                status = mock.statuses.get(name, 204)
                if status == 204:
                    headers = {key.lower(): value for key, value in self.headers.items()}
                    mock.received.append(Received(self.command, name, headers, body))
                self.send_response(status)
                self.send_header("location", "/elsewhere/")
                self.end_headers()

            do_GET = do_POST

            def log_message(self, format: str, *args: Any) -> None:
                pass

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def url(self, name: str, login: str = "") -> str:
        return f"http://{login}127.0.0.1:{self.server.server_port}/{name}/{TOKEN}"

    def of(self, name: str) -> list[Received]:
        return [it for it in self.received if it.name == name]

    def messages(self, check: str, subject: str) -> list[Any]:
        """A killed sender may repeat a message, which then has the same id."""
        unique = {it["id"]: it for it in (json.loads(it.body) for it in self.of("json"))}
        return [it for it in unique.values() if (it["check"], it["subject"]) == (check, subject)]

    def expect(self, check: str, subject: str, events: list[str]) -> Any:
        """Waits until exactly these events were told, and returns the last message."""
        until(f"{check} {subject}: {events}", lambda: len(self.messages(check, subject)) >= len(events), PATIENCE_S)
        messages = self.messages(check, subject)
        assert [it["event"] for it in messages] == events, messages
        return messages[-1]


@dataclass
class Site:
    directory: Path
    nodes: dict[str, Node]
    mock: Mock

    @property
    def ada(self) -> Node:
        return self.nodes["ada"]

    def name_of(self, node_id: str) -> str:
        return next(name for name, node in self.nodes.items() if node.id == node_id)

    def sender(self) -> str:
        return self.name_of(until("a node sends", lambda: self.ada.retry("notify", "list")["sender"]))

    def leader(self) -> str:
        return self.name_of(until("a node leads", lambda: self.ada.json("status")["health"]["quorum"]["leader"]))

    def apply(self, name: str, script: str, more: str = "") -> None:
        file = self.directory / f"{name}.toml"
        file.write_text(f'name = "{name}"\nrun = ["sh", "-c", {json.dumps(script)}]\nttl = "3s"\n{more}')
        self.ada.run("app", "apply", file)


def refusal(node: Node, *arguments: str) -> str:
    result = node.attempt("notify", *arguments)
    text = (result.stdout + result.stderr).decode()
    assert result.returncode != 0 and TOKEN not in text, text
    return text


def add_webhooks(site: Site) -> None:
    for name in CHATS:
        url = site.mock.url(name, "ada:p%40ss@" if name == "ntfy" else "")
        added = site.ada.run("notify", "add", "-", "--format", name, "--label", LABEL, input=url + "\n")
        assert added == f"{name}: added; it has accepted a test\n", added
    site.ada.run("notify", "add", "--heartbeat", site.mock.url("heartbeat"))
    until("a heartbeat follows the test", lambda: len(site.mock.of("heartbeat")) > 1)


def check_commands(site: Site) -> None:
    ben, mock = site.nodes["ben"], site.mock
    mock.statuses.update(wrong=404, moved=307)
    assert "404" in refusal(ben, "add", mock.url("wrong"))
    assert "307" in refusal(ben, "add", mock.url("moved")) and not mock.of("elsewhere")
    assert "https://" in refusal(ben, "add", f"ftp://127.0.0.1/{TOKEN}")
    assert "--allow-http" in refusal(ben, "add", f"http://chat.invalid/{TOKEN}", "--no-test")
    assert "other options" in refusal(ben, "add", mock.url("json"))
    assert "another --name" in refusal(ben, "add", mock.url("other"), "--name", "slack")
    assert "no webhook" in refusal(ben, "remove", "nobody")
    assert "unchanged" in ben.run("notify", "add", mock.url("json"), "--label", LABEL)
    assert len(ben.documents("notify", "test")) == len(CHATS) + 1

    ben.run("notify", "add", mock.url("wrong"), "--heartbeat", "--no-test", "--name", "wrong")
    until("doctor warns", lambda: b"??  notify      wrong is not told" in site.ada.attempt("doctor").stdout)
    assert b"quorate_webhooks_failing 1\n" in urlopen(f"http://{site.ada.http}/metrics").read()
    assert "wrong: it has answered 404" in refusal(ben, "test")
    print(ben.run("notify", "list"))
    ben.run("notify", "remove", "wrong")
    assert "notify       discord, heartbeat, json, ntfy, slack" in ben.run("status")


def check_servers(site: Site) -> None:
    """The leader, the sender and an application's node die in turn. One webhook is down at first."""
    site.apply("shop", "exec sleep 9999")
    site.mock.statuses["slack"] = 503

    def primary() -> str:
        return site.name_of(until("it runs", lambda: site.ada.json("status")["health"]["apps"][0]["nodes"])[0])

    for choose in (site.leader, site.sender, primary, site.leader):
        name = choose()
        earlier = [it["event"] for it in site.mock.messages("server", name)]
        site.nodes[name].kill()
        started = time.monotonic()
        message = site.mock.expect("server", name, [*earlier, "failing"])
        print(f"{name}, the {choose.__name__}, was reported after {time.monotonic() - started:.0f} s")
        assert "quorate server replace" in message["text"]
        survivor = next(node for other, node in site.nodes.items() if other != name)
        assert survivor.attempt("doctor").returncode == 1

        site.mock.statuses.pop("slack", None)
        site.nodes[name].start()
        site.mock.expect("server", name, [*earlier, "failing", "resolved"])

    failovers = [it for it in site.ada.json("app", "status", "shop").get("moves", []) if it["kind"] == "failover"]
    assert failovers, "the node that ran it has died"
    site.mock.expect("move", "shop", ["failover"] * len(failovers))
    site.ada.run("app", "remove", "shop")


def check_applications(site: Site) -> None:
    broken = site.directory / "broken"
    site.ada.run("secret", "set", "PASSWORD", input=PASSWORD)
    broken.touch()
    names = [f"app{number}" for number in range(APPLICATIONS)]
    script = f"if [ -e {broken} ]; then echo {OUTPUT} $PASSWORD >&2; exit 7; fi; exec sleep 9999"
    for name in names:
        site.apply(name, script, 'secrets = ["PASSWORD"]')
    site.apply(
        "cron", "exec sleep 9999", f'[job.report]\nschedule = "* * * * *"\nrun = ["test", "!", "-e", "{broken}"]'
    )
    for name in names:
        assert "code 7" in site.mock.expect("app", name, ["failing"])["text"]
    assert "--job report" in site.mock.expect("job", "cron/report", ["failing"])["text"]

    broken.unlink()
    for name in names:
        site.ada.attempt("app", "restart", name)
    for name in names:
        site.mock.expect("app", name, ["failing", "resolved"])
    site.mock.expect("job", "cron/report", ["failing", "resolved"])
    assert not any(site.mock.messages("move", name) for name in names), "a crash loop is one problem"
    for name in [*names, "cron"]:
        site.ada.run("app", "remove", name)


def check_quorum(site: Site) -> None:
    """The survivor reports by itself. After a restart of all nodes the webhooks are still served."""
    others = [site.nodes["ben"], site.nodes["cai"]]
    for node in others:
        node.kill()
    site.mock.expect("quorum", "ada", ["failing"])
    for node in others:
        node.start()
    site.mock.expect("quorum", "ada", ["failing", "resolved"])

    for node in site.nodes.values():
        node.kill()
    beats = len(site.mock.of("heartbeat"))
    for node in site.nodes.values():
        node.start()
    until("the heartbeat resumes", lambda: len(site.mock.of("heartbeat")) > beats, PATIENCE_S)


def check_all_messages(site: Site) -> None:
    mock = site.mock

    def distinct(name: str) -> int:
        return len({it.body for it in mock.of(name)})

    until("every format has every message", lambda: len({distinct(name) for name in CHATS[1:]}) == 1, PATIENCE_S)
    for it in mock.of("slack"):
        body = json.loads(it.body)
        assert body["text"].startswith("[&lt;!channel&gt; ") and body["mrkdwn"] is False, body
    for it in mock.of("discord"):
        body = json.loads(it.body)
        assert body["content"].count("`") == 6 and body["allowed_mentions"] == {"parse": []}, body
    for it in mock.of("ntfy"):
        assert it.body.startswith(f"[{LABEL}] ") and it.headers["authorization"] == "Basic YWRhOnBAc3M=", it
    assert {(it.method, it.body) for it in mock.of("heartbeat")} == {("GET", "")}

    for it in mock.received:
        assert not any(secret in it.body for secret in (TOKEN, PASSWORD, OUTPUT)), it
    for command in (["notify", "list"], ["status"], ["doctor"], ["audit"], ["secret", "list"]):
        assert TOKEN.encode() not in site.ada.attempt("--json", *command).stdout, command
    for file in filter(Path.is_file, site.directory.rglob("*")):
        assert TOKEN.encode() not in file.read_bytes(), file


CHECKS: dict[str, Callable[[Site], None]] = {
    "commands": check_commands,
    "servers": check_servers,
    "applications": check_applications,
    "quorum": check_quorum,
}


def main(binary: str, *chosen: str) -> None:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-notify-")))
        nodes = {
            name: Node(binary, directory / name, "--apps", listen=free_address()) for name in ("ada", "ben", "cai")
        }
        for node in nodes.values():
            stack.callback(node.kill)
            node.start()
        form_cluster(list(nodes.values()))
        for name, node in nodes.items():
            nodes["ada"].run("name", node.id, name)

        site = Site(directory, nodes, Mock())
        stack.callback(lambda: print(*(it.body for it in site.mock.of("ntfy")), sep="\n"))
        add_webhooks(site)
        for name in chosen or CHECKS:
            CHECKS[name](site)
            print(f"ok: {name}", flush=True)
        check_all_messages(site)


if __name__ == "__main__":
    main(*sys.argv[1:])
