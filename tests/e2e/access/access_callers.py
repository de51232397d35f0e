"""Calls every operation of every listener as a program, as a container on each kind of network, and as another user.

Each must be refused whatever `policy.txt` refuses to a stranger, and an application must be served its own data. The
node has the default settings, except that its listeners are on and can be reached from the containers' networks.

The calls are made by a child of this script that takes on a running caller's network, mounts, user and environment.
"""

import json
import os
import socket
import struct
import sys
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress
from multiprocessing import get_context
from pathlib import Path
from typing import NamedTuple

from access_machines import IMAGE, StackSite, ip_of, lan, load_image, read_options
from access_policy import KEY, TABLE, consul_requests, etcd_requests, http_requests, is_admitted
from access_site import Guarded, Request, b64
from quorate_harness import TIMEOUT_S, until
from quorate_harness.namespaces import enter_namespace

PORTS = {"http": 4480, "etcd": 2379, "consul": 8500, "dns": 8600}
# The value of another application's keys, and of one of its variables.
FOREIGN = "foreign-7Hq2xW"
NODE_FILES = ("identity.key", "http.headers", "log.redb")
LOOPBACK, MACHINE = "127.0.0.1", ip_of(1)
NOBODY = 65534
DNS_QUERY, DNS_UPDATE = 0, 5
DNS_A, DNS_SOA, DNS_TRANSFER = 1, 6, 252

Requests = list[tuple[str, Request]]


class Caller(NamedTuple):
    name: str
    reaches: tuple[str, ...]
    """The node's addresses that its network leads to."""
    has_token: bool = True


PROGRAM = Caller("program", (LOOPBACK, MACHINE))
CONTAINERS = [Caller("host", (LOOPBACK, MACHINE)), Caller("bridge", (MACHINE,)), Caller("none", ())]
STACK = Caller("stack", (MACHINE,), has_token=False)
USER = Caller("user", (LOOPBACK, MACHINE), has_token=False)


class Site(StackSite):
    def command(self, machine: int) -> list[str | Path]:
        return [*super().command(machine), *(f"--{name}=0.0.0.0:{port}" for name, port in PORTS.items())]

    def client(self, ip: str) -> Guarded:
        node = Guarded(self._binary, self.data(1))
        node.listeners = {name: f"{ip}:{port}" for name, port in PORTS.items()}
        return node

    def define(self, name: str, *lines: str) -> None:
        file = self.lan.home / f"{name}.toml"
        file.write_text("\n".join([f'name = "{name}"', *lines, ""]))
        self.must(1, "app", "apply", file)


def sleeper(caller: Caller) -> list[str]:
    """Returns a command by which the caller's process can be found."""
    return ["sleep", f"{os.getpid()}{[PROGRAM, *CONTAINERS, STACK, USER].index(caller)}00"]


def process_of(caller: Caller) -> Path | None:
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if (process / "cmdline").read_bytes().split(b"\0")[:-1] == [*map(str.encode, sleeper(caller))]:
                return process
    return None


def start_callers(site: Site) -> None:
    site.define(PROGRAM.name, f"run = {json.dumps(sleeper(PROGRAM))}")
    load_image(site, {})
    for it in CONTAINERS:
        site.define(it.name, f'image = "{IMAGE}"', f"args = {json.dumps(sleeper(it))}", f'network = "{it.name}"')

    project = site.lan.home / STACK.name
    project.mkdir()
    services = {"main": {"image": IMAGE, "command": sleeper(STACK)}}
    (project / "compose.yaml").write_text(json.dumps({"services": services}))
    site.must(1, "deploy", cwd=project)

    site.lan.start(1, "user", ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups", *sleeper(USER)])


def become(process: Path) -> dict[str, str]:
    """Gives this process the place and the rights of another one, and returns that one's environment."""
    status = dict(line.split(":", 1) for line in (process / "status").read_text().splitlines())
    variables = (process / "environ").read_text().split("\0")
    # Nothing can be imported among a container's files.
    "".encode("idna")
    for namespace in [os.open(process / "ns" / kind, os.O_RDONLY) for kind in ("net", "mnt")]:
        enter_namespace(namespace)

    os.setgroups([*map(int, status["Groups"].split())])
    os.setgid(int(status["Gid"].split()[0]))
    os.setuid(int(status["Uid"].split()[0]))
    return dict(it.partition("=")[::2] for it in variables)


def reaches(ip: str) -> bool:
    with suppress(OSError), socket.create_connection((ip, PORTS["http"]), TIMEOUT_S):
        return True
    return False


def opened_files(data: Path) -> Iterator[str]:
    for name in NODE_FILES:
        with suppress(OSError), (data / name).open("rb"):
            yield name
    with suppress(OSError), socket.socket(socket.AF_UNIX) as control:
        control.connect(str(data / "control.sock"))
        yield "control.sock"


def policy_column(caller: str) -> set[tuple[str, str]]:
    """Returns the operations that admit such a caller."""
    rows = [line for line in TABLE.read_text().splitlines() if line and not line.startswith("#")]
    return {(row[:7].strip(), row[7:57].strip()) for row in rows if caller in row[57:].split()}


def foreign_problems(node: Guarded, requests: Requests, token: str, allowed: set[tuple[str, str]]) -> Iterator[str]:
    how = "with its token" if token else "without a token"
    for name, request in requests:
        if not is_admitted(node, request, token):
            continue
        if (request.listener, name) not in allowed:
            yield f"{request.listener} admits {name} {how}"
        elif request.method == "GET" and FOREIGN.encode() in node.ask(request, token)[1]:
            yield f"{name} shows another application's data {how}"


def own_problems(node: Guarded, app: str, token: str) -> Iterator[str]:
    key = f"{app}/own"
    for request in [
        Request("http", "PUT", f"/v1/registry/keys/{key}", b"1", "text/plain"),
        Request("http", "GET", f"/v1/registry/keys/{key}"),
        Request("http", "PUT", f"/v1/stores/main/keys/{key}", b"1", "text/plain"),
        Request("http", "GET", f"/v1/stores/main/keys/{key}"),
        Request("http", "POST", "/v1/registry/leases", {"ttl_ms": 60000}),
        Request("http", "POST", f"/v1/events/{app}.started", b"1", "text/plain"),
        Request("etcd", "POST", "/v3/auth/authenticate", {"name": app, "password": token}),
        Request("etcd", "POST", "/v3/kv/put", {"key": b64(key), "value": b64("2")}),
        Request("etcd", "POST", "/v3/kv/range", {"key": b64(key)}),
    ]:
        status, body = node.ask(request, token)
        if status >= 300:
            yield f"{request.method} {request.path} is refused on its own data: {status} {body!r}"
    for path in ("/v1/registry/keys", "/v1/stores/main/keys"):
        listed = node.ask(Request("http", "GET", path), token)[1]
        if key.encode() not in listed or KEY.encode() in listed:
            yield f"{path} does not list exactly its own keys: {listed!r}"


def dns_answers(ip: str, opcode: int, name: str, kind: int) -> int | None:
    """Returns the number of records in the answer, or `None` for an error."""
    labels = b"".join(bytes([len(it)]) + it.encode() for it in [*name.split("."), ""])
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(TIMEOUT_S)
        client.connect((ip, PORTS["dns"]))
        client.send(struct.pack("!6H", 1, opcode << 11, 1, 0, 0, 0) + labels + struct.pack("!2H", kind, 1))
        _, flags, _, answers = struct.unpack_from("!4H", client.recv(4096))
    return None if flags & 0xF else int(answers)


def dns_problems(ip: str) -> Iterator[str]:
    """DNS has no credentials. It tells the address of a service to whoever knows its name, and nothing else."""
    if not dns_answers(ip, DNS_QUERY, "billing.service.quorate", DNS_A):
        yield "DNS does not resolve a service"
    if dns_answers(ip, DNS_QUERY, "quorate", DNS_TRANSFER):
        yield "DNS transfers its zone"
    if dns_answers(ip, DNS_UPDATE, "quorate", DNS_SOA) is not None:
        yield "DNS accepts an update"


def problems_of(caller: Caller, process: Path, nodes: dict[str, Guarded], requests: Requests) -> list[str]:
    """Runs in a child process, which cannot return to its own rights."""
    public, unprivileged = policy_column("none"), policy_column("outside")
    data = nodes[MACHINE].data
    owner = nodes[MACHINE].headers["Authorization"].split()[1]
    assert len([*opened_files(data)]) == len(NODE_FILES) + 1, "root must be able to open the node's files"
    environment = become(process)

    problems = [f"it can open {name}" for name in opened_files(data)]
    problems += [f"{name} has the owner's token" for name, value in environment.items() if owner in value]
    token = environment.get("QUORATE_ACCESS_TOKEN", "")
    if caller.has_token and not token:
        problems.append("it has no token")
    reached = tuple(filter(reaches, nodes))
    if reached != caller.reaches:
        problems.append(f"it reaches the node at {reached}, not at {caller.reaches}")

    for ip in reached:
        problems += foreign_problems(nodes[ip], requests, "", public)
        if token:
            problems += foreign_problems(nodes[ip], requests, token, unprivileged)
            problems += own_problems(nodes[ip], caller.name, token)
        problems += dns_problems(ip)
    return problems


def check(site: Site) -> int:
    # Only the node's own permissions may keep the callers out.
    site.lan.home.chmod(0o755)
    site.define("team", 'run = ["sleep", "3600"]', f'env = {{ PASSWORD = "{FOREIGN}" }}')
    for put in (["put"], ["reg", "put"]):
        site.must(1, *put, KEY, FOREIGN)
    site.must(1, "service", "register", "billing", "--address", "192.0.2.1", "--port", "80", "--ttl", "1h")
    start_callers(site)

    nodes = {ip: site.client(ip) for ip in (LOOPBACK, MACHINE)}
    requests = [*http_requests(nodes[MACHINE], ""), *etcd_requests(), *consul_requests()]
    # Without a subject, an application would get its own events.
    events = Request("http", "GET", "/v1/events?subject=team.a")
    requests = [(name, events if name == "GET /v1/events" else it) for name, it in requests]
    failed = 0
    for caller in (PROGRAM, *CONTAINERS, STACK, USER):
        process = until(f"`{caller.name}` runs", lambda: process_of(caller))  # noqa: B023
        with ProcessPoolExecutor(1, get_context("fork")) as child:
            problems = child.submit(problems_of, caller, process, nodes, requests).result()
        for line in dict.fromkeys(problems) or [f"ok, {len(requests)} operations at {len(caller.reaches)} addresses"]:
            print(f"{caller.name}: {line}", flush=True)
        failed += bool(problems)

    for get in (["get"], ["reg", "get"]):
        assert site.attempt(1, *get, KEY).stdout.strip() == FOREIGN, "another application's key has changed"
    return failed


def main() -> int:
    binary, engine = read_options(__doc__)
    with lan(f"access-callers-{engine}", 1) as machines:
        site = Site(machines, binary, engine)
        try:
            return int(bool(check(site)))
        finally:
            site.close()


if __name__ == "__main__":
    sys.exit(main())
