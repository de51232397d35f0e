#!/usr/bin/env python3
"""Three nodes keep mocks of the providers up to date while they die, and report names that lead to dead ones.

cargo xtask python tests/e2e/dns/dns_checks.py BINARY [lookups | cloudflare | hetzner | command | restore]...

Each check runs in a network that has only loopback, with a hosts file of its own, so it needs root.
"""

import copy
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.request import urlopen

from mock_providers import TOKEN, Cloudflare, Hetzner
from quorate_harness import Node, form_cluster, run, until
from quorate_harness.namespaces import sandbox

ADDRESSES = {"ada": "203.0.113.1", "ben": "203.0.113.2", "cai": "203.0.113.3"}
ALL = set(ADDRESSES.values())
FLOATING = "203.0.113.99"
SHOP = "shop.example.com"
PATIENCE_S = 150
INSIDE = "--inside"


@dataclass
class Site:
    directory: Path
    nodes: dict[str, Node]

    @property
    def up(self) -> Node:
        return next(it for it in self.nodes.values() if it.is_running())

    def set_hosts(self, addresses: set[str]) -> None:
        (self.directory / "hosts").write_text("127.0.0.1 localhost\n" + "".join(f"{it} {SHOP}\n" for it in addresses))

    def serve(self, *hosts: str) -> None:
        file = self.directory / "shop.toml"
        http = f"http = {{ port = 8080, https = false, host = {list(hosts)!r} }}"
        file.write_text(f'name = "shop"\nrun = ["{sys.executable}", "-m", "http.server", "8080"]\n{http}\n')
        self.up.run("app", "apply", file)

    def runner(self) -> str:
        runner = until("a node publishes", lambda: self.up.retry("dns", "status")["runner"])
        return next(name for name, node in self.nodes.items() if node.id == runner)

    def check(self) -> Any:
        """Returns the check `dns` if it has a problem."""
        problems = self.up.retry("status")["health"]["problems"]
        return next((it for it in problems if it["check"] == "dns"), None)

    def expect_problem(self, text: str) -> Any:
        return until(f"status says `{text}`", lambda: (it := self.check()) and text in it["finding"] and it, PATIENCE_S)

    def has_metric(self, line: str) -> bool:
        return f"\n{line}\n".encode() in urlopen(f"http://{self.up.http}/metrics").read()

    def refusal(self, *arguments: object, token: str = TOKEN) -> str:
        result = self.up.attempt("dns", *arguments, input=token)
        text = (result.stdout + result.stderr).decode()
        assert result.returncode != 0 and TOKEN not in text, text
        return text


def timed(what: str, holds: Callable[[], bool]) -> None:
    started = time.monotonic()
    until(what, holds, PATIENCE_S)
    print(f"{what}: after {time.monotonic() - started:.0f} s", flush=True)


def check_lookups(site: Site) -> None:
    """Without a provider, the owner is told what to edit."""
    site.set_hosts(ALL)
    assert site.check() is None
    site.nodes["cai"].kill()
    problem = site.expect_problem(f"{SHOP} still leads to cai, which is unreachable (203.0.113.3)")
    assert problem["ok"] and site.has_metric("quorate_dns_misdirected_names 1")

    site.up.retry("cluster", "remove", site.nodes["cai"].id)
    site.expect_problem(f"{SHOP} still leads to a server that was removed (203.0.113.3)")
    print(site.up.run("dns", "status"))
    site.set_hosts(ALL - {ADDRESSES["cai"]})
    assert site.up.json("dns", "status")["misdirected"] == [], "it resolves the names anew"
    until("the warning ends", lambda: site.check() is None, PATIENCE_S)


def check_cloudflare(site: Site) -> None:
    mock = Cloudflare("example.net", "example.org", "example.com")
    mock.add(SHOP, "TXT", ADDRESSES["cai"])
    mock.add(SHOP, "AAAA", "2001:db8::7")
    mock.add("mail.example.com", "A", ADDRESSES["cai"])
    mock.add("old.example.com", "A", "198.51.100.7")
    mock.add("www.example.com", "CNAME", SHOP)
    mock.add("*.example.org", "A", "198.51.100.7")
    foreign = copy.deepcopy(mock.records)
    mock.add(SHOP, "A", ADDRESSES["ada"])
    mock.add("cdn.example.com", "A", ADDRESSES["ben"], ttl=1, proxied=True)
    mock.add("lost.example.com", "A", "198.51.100.8")
    managed = [SHOP, "cdn.example.com", "lost.example.com", "*.example.net"]
    site.serve(*managed, "old.example.com", "www.example.com", "shop.example.org", "shop.example")

    def lead_to(addresses: set[str]) -> bool:
        return all(mock.addresses(it) == addresses for it in managed)

    connect = ("connect", "cloudflare", "--api-url", mock.url)
    assert "the token is wrong" in site.refusal(*connect, token="another")
    assert "https://" in site.refusal("connect", "cloudflare", "--api-url", "http://203.0.113.1:1/")
    assert "no provider" in site.refusal("disconnect")
    print(site.up.run("dns", *connect, "--replaces", "198.51.100.8", input=f"{TOKEN}\n"))
    assert lead_to(ALL) and {it["ttl"] for it in mock.of(SHOP)} == {60}
    assert all(it["proxied"] for it in mock.of("cdn.example.com"))
    assert len(site.up.json("dns", "status")["notes"]) == 5
    assert "dns          cloudflare sends visitors to 203.0.113.1, " in site.up.run("status")

    dead = site.runner()
    site.nodes[dead].kill()
    timed("the dead runner's records are gone", lambda: lead_to(ALL - {ADDRESSES[dead]}))
    site.nodes[dead].start()
    timed("they are back", lambda: lead_to(ALL))

    mock.outage = 503
    managed.append("new.example.com")
    site.serve(*managed)
    assert not site.expect_problem("cloudflare is failing: it has answered 503 (no service for [token])")["ok"]
    assert site.has_metric("quorate_dns_failing 1")
    mock.outage = None
    timed("a new name is published after an outage", lambda: lead_to(ALL))

    for node in site.nodes.values():
        node.kill()
    changes = mock.changes
    for node in site.nodes.values():
        node.start()
    site.up.retry("dns", "address", "ben", ADDRESSES["ben"], "2001:db8::2")
    timed(
        "an IPv6 address is added after a restart",
        lambda: all("2001:db8::2" in mock.addresses(it, "AAAA") for it in managed),
    )
    assert lead_to(ALL) and mock.changes == changes + len(managed), "the restart has changed nothing"

    site.up.run("dns", "address", "cai", "10.0.0.3")
    site.expect_problem("cai gets no visitors")
    until("a private address is not published", lambda: lead_to(ALL - {ADDRESSES["cai"]}), PATIENCE_S)
    assert all(it in mock.records for it in foreign) and not mock.of("shop.example.org")
    assert mock.addresses("old.example.com") == {"198.51.100.7"}
    assert "none" in site.up.run("dns", "disconnect") and site.check() is None


def check_hetzner(site: Site) -> None:
    others = ["203.0.113.97", "203.0.113.98"]
    mock = Hetzner(["198.51.100.7", *ADDRESSES.values()], [*others, FLOATING])
    connect = ("connect", "hetzner", "--api-url", mock.url, "--floating-ip")
    assert "--floating-ip" in site.refusal(*connect[:-1])
    assert "no floating IP 203.0.113.50" in site.refusal(*connect, "203.0.113.50")
    assert f"ada cannot take {FLOATING}" in site.refusal(*connect, FLOATING) and mock.changes == 0

    mock.floating[-1]["server"] = mock.servers[0]["id"]
    run("ip", "address", "add", FLOATING, "dev", "lo")
    site.expect_problem("not known as one of this cluster")
    assert mock.changes == 0
    mock.floating[-1]["server"] = None
    until("it is assigned", lambda: mock.holder(FLOATING) in ALL, PATIENCE_S)
    until("all servers serve", lambda: len(site.up.json("dns", "status")["addresses"]) == 3, PATIENCE_S)
    print(site.up.run("dns", "status"))

    dead = next(name for name, address in ADDRESSES.items() if address == mock.holder(FLOATING))
    site.nodes[dead].kill()
    timed("the floating IP has moved", lambda: mock.holder(FLOATING) in ALL - {ADDRESSES[dead]})
    changes = mock.changes
    site.nodes[dead].start()
    until(
        "the server is back",
        lambda: len((it := site.up.retry("dns", "status"))["addresses"]) == 3 and it["is_published"],
        PATIENCE_S,
    )
    assert mock.changes == changes and not any(map(mock.holder, others)), "nothing else has moved"


def check_command(site: Site) -> None:
    told, broken, script, token = (site.directory / it for it in ("told", "broken", "hook.sh", "token"))
    script.write_text("echo no first line\n")
    assert "#!/bin/sh" in site.refusal("connect", "--command", script)
    script.write_text(
        f'#!/bin/sh -e\nif [ -e {broken} ]; then echo "refused $DNS_TOKEN" >&2; exit 7; fi\n'
        f'test "$DNS_TOKEN" = "$(cat {token})"\ntest -z "$QUORATE_NO_AUTO_NAME"\n'
        f'echo $DNS_NAMES "| $DNS_ADDRESSES | $DNS_WITHDRAWN" >> {told}\n'
    )
    token.write_text(f"{TOKEN} $(touch {broken}) `false` '\"\n")
    site.serve(SHOP, "*.example.net")

    def was_told(addresses: set[str]) -> bool:
        line = f"*.example.net {SHOP} | {' '.join(sorted(addresses))} | {' '.join(sorted(ALL - addresses))}"
        return told.read_text().splitlines()[-1] == line

    site.up.run("dns", "connect", "--command", script, "--token-file", token)
    script.unlink()
    assert was_told(ALL) and len(told.read_text().splitlines()) == 1

    paused = site.runner()
    site.nodes[paused].process.send_signal(signal.SIGSTOP)
    timed("another node has taken over from a paused one", lambda: was_told(ALL - {ADDRESSES[paused]}))
    broken.touch()
    site.nodes[paused].process.send_signal(signal.SIGCONT)
    assert not site.expect_problem("(exit status: 7): refused [token]")["ok"]
    broken.unlink()
    timed("it is repeated until it succeeds", lambda: was_told(ALL))
    until("the failure ends", lambda: site.check() is None)
    token.unlink()


def check_restore(site: Site) -> None:
    """A restored cluster leaves the names to the original, until it is told to take them."""
    mock = Cloudflare("example.com")
    connect = ("dns", "connect", "cloudflare", "--api-url", mock.url)
    site.up.run(*connect, input=TOKEN)
    key, backup = site.directory / "key", site.directory / "backup.tar"
    key.write_text("a passphrase for the backup")
    site.up.run("backup", "create", backup, "--passphrase-file", key)

    address = "203.0.113.4"
    run("ip", "address", "add", address, "dev", "lo")
    flags = ("--apps", "--ingress-http", "0.0.0.0:84")
    with Node(site.up.binary, site.directory / "dan", *flags, listen=f"{address}:4470") as dan:
        dan.timeout_s = PATIENCE_S
        dan.start()
        dan.run("backup", "restore", backup, "--passphrase-file", key, "--yes")
        restored = Site(site.directory, {"dan": dan})
        restored.expect_problem("whose backup was restored here, and is not used")
        until("it knows only itself", lambda: [it["node"] for it in dan.json("dns", "status")["servers"]] == [dan.id])
        assert f"{SHOP} is left alone" in dan.run(*connect, input=TOKEN) and mock.addresses(SHOP) == ALL

        for node in site.nodes.values():
            node.kill()
        dan.run(*connect, *(f"--replaces={it}" for it in ALL), input=TOKEN)
        assert mock.addresses(SHOP) == {address}
    site.nodes["ada"].start()


def check_secrecy(site: Site) -> None:
    for command in (["dns", "status"], ["status"], ["doctor"], ["audit"], ["secret", "list"]):
        assert TOKEN.encode() not in site.up.attempt("--json", *command).stdout, command
    for file in filter(Path.is_file, site.directory.rglob("*")):
        assert TOKEN.encode() not in file.read_bytes(), file


CHECKS: dict[str, Callable[[Site], None]] = {
    "lookups": check_lookups,
    "cloudflare": check_cloudflare,
    "hetzner": check_hetzner,
    "command": check_command,
    "restore": check_restore,
}


def run_check(binary: str, check: str) -> None:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-dns-")))
        site = Site(directory, {})
        site.set_hosts(set())
        (directory / "nsswitch.conf").write_text("passwd: files\ngroup: files\nhosts: files\n")
        (directory / "host.conf").write_text("multi on\n")
        for file in ("hosts", "nsswitch.conf", "host.conf"):
            run("mount", "--bind", directory / file, f"/etc/{file}")

        for at, (name, address) in enumerate(ADDRESSES.items()):
            run("ip", "address", "add", address, "dev", "lo")
            flags = ("--apps", "--ingress-http", f"0.0.0.0:{81 + at}")
            site.nodes[name] = Node(binary, directory / name, *flags, listen=f"{address}:4470")
            site.nodes[name].timeout_s = PATIENCE_S
            stack.callback(site.nodes[name].kill)
            site.nodes[name].start()
        form_cluster(list(site.nodes.values()))
        for name, node in site.nodes.items():
            site.up.run("name", node.id, name)
        site.serve(SHOP)
        until("all know their addresses", lambda: len(site.up.json("dns", "status")["servers"]) == len(ADDRESSES))

        CHECKS[check](site)
        check_secrecy(site)
        print(f"ok: {check}", flush=True)


def main(binary: str, *chosen: str) -> None:
    if chosen[:1] == (INSIDE,):
        return run_check(binary, chosen[1])
    for check in chosen or CHECKS:
        subprocess.run([*sandbox("net"), sys.executable, __file__, binary, INSIDE, check], check=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
