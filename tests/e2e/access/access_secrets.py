"""Plants secrets in a `.env`, an `env_file`, a mounted key and a URL's path, uses the product, and searches for them.

They must be in no command's output, no node's log and no debug capsule, and nowhere in the data directory of a member
without applications, of a node with only an ingress, or of a mirror, even one that may read the store.
"""

import base64
import random
import re
import sys
import zlib
from collections.abc import Iterator
from contextlib import closing, suppress
from http.client import HTTPException
from pathlib import Path

from access_machines import HOST, IMAGE, StackSite, ip_of, lan, load_image, read_options, request
from quorate_harness import Node, OwnerConnection, until

WORKERS, MEMBER, INGRESS = (1, 2, 3), 4, 5
MIRROR = f"{ip_of(254)}:4471"
ERRORS = (OSError, HTTPException)
# They look like tokens, and do not compress.
SECRETS = {
    name: "Qz7" + base64.b64encode(random.Random(name).randbytes(24), b"Xy").decode()
    for name in ("dotenv", "env_file", "mounted key", "variable's URL", "request's URL", "artifact", "program's env")
}
CONTROL = "Qz7plainValueThatEveryNodeMayHave4"
GZIP = re.compile(b"\x1f\x8b\x08")
# It shows the client that the stack has received its secrets.
CGI = b'#!/bin/sh\necho\necho "$PASSWORD $API_KEY $WEBHOOK"\ncat /etc/shop/key.pem\n'
COMPOSE = f"""
services:
  web:
    image: {IMAGE}
    command: [sh, -c, "trap exit TERM; httpd -f -p 0.0.0.0:8080 -h /www & wait"]
    ports: ["8080:8080"]
    env_file: web.env
    environment: {{PASSWORD: "${{PASSWORD}}", WEBHOOK: "${{WEBHOOK}}", LEVEL: "${{LEVEL}}"}}
    volumes: ["./key.pem:/etc/shop/key.pem:ro"]
x-quorate: {{ttl: 15s}}
"""
WORKER = 'name = "worker"\nartifact = "."\nrun = ["sleep", "3600"]\nenv_file = "../worker.env"\n'
COMMANDS = [
    *(["status"], ["doctor"], ["audit"], ["config", "show"], ["peers"], ["list"], ["export"], ["reg", "list"]),
    *(["app", "list"], ["secret", "list"], ["service", "list"], ["env", "list", "shop"], ["app", "traffic", "shop"]),
    *(["app", verb, app] for verb in ("show", "status", "history", "logs", "explain") for app in ("shop", "worker")),
]
PAGES = ("/", "/metrics", "/v1/apps", "/v1/apps/shop", "/v1/apps/worker")


def spellings(value: str) -> Iterator[bytes]:
    plain = value.encode()
    yield from (plain, plain.hex().encode(), plain.hex().upper().encode())
    # Base64 depends on the value's offset, and at both ends on its neighbours.
    for offset in range(3):
        for encode in (base64.b64encode, base64.urlsafe_b64encode):
            yield encode(bytes(offset) + plain)[4:-4]


def contains(contents: bytes, value: str) -> bool:
    """Also looks into whatever is compressed with gzip, as an artifact is."""
    parts = [contents]
    for start in GZIP.finditer(contents):
        with suppress(zlib.error):
            parts.append(zlib.decompressobj(wbits=31).decompress(memoryview(contents)[start.start() :]))
    return any(spelling in part for spelling in spellings(value) for part in parts)


def files_in(directory: Path) -> dict[str, bytes]:
    return {str(path): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


class Site(StackSite):
    """Three machines run applications. Of the other two, one has an ingress."""

    outputs: dict[str, bytes]

    def command(self, machine: int) -> list[str | Path]:
        words = super().command(machine)
        words.insert(words.index("up") + 1, "--flight-recorder=64MB")
        if machine in WORKERS:
            return words
        node = [it for it in words[words.index(self._binary) :] if it != "--apps"]
        return node if machine == INGRESS else node[: node.index("--ingress-http")]

    def note(self, what: str, output: str | bytes) -> None:
        self.outputs[f"{what} (output {len(self.outputs)})"] = output.encode() if isinstance(output, str) else output

    def use(self, machine: int, *words: str | Path, cwd: Path | None = None) -> None:
        self.note(" ".join(map(str, words)), self.must(machine, *words, cwd=cwd))


def write(directory: Path, files: dict[str, str]) -> Path:
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    return directory


def deploy(site: Site) -> None:
    load_image(site, {"/www/cgi-bin/show": CGI})
    webhook = "https://hooks.test/services/" + SECRETS["variable's URL"]
    stack = {
        "compose.yaml": COMPOSE,
        ".env": f"PASSWORD={SECRETS['dotenv']}\nWEBHOOK={webhook}\nLEVEL=info\n",
        "web.env": f"API_KEY={SECRETS['env_file']}\n",
        "key.pem": SECRETS["mounted key"],
    }
    project = write(site.lan.home / "shop", stack)
    site.use(1, "deploy", "--host", HOST, "--dry-run", cwd=project)
    site.use(1, "deploy", "--host", HOST, cwd=project)
    site.use(1, "env", "set", "shop", "LEVEL=debug")

    program = {
        "code/worker.toml": WORKER,
        "code/signing.key": SECRETS["artifact"],
        "worker.env": "TOKEN=" + SECRETS["program's env"] + "\n",
    }
    site.use(1, "deploy", "worker.toml", cwd=write(site.lan.home / "worker", program) / "code")


def visit(machine: int) -> None:
    """Requests a link with a secret through an ingress, and checks that the stack has all of its own."""
    link = SECRETS["request's URL"]

    def has_secrets() -> bool:
        page = request(machine, "GET", f"/cgi-bin/show/{link}?code={link}", None, {})[1].decode()
        return all(SECRETS[name] in page for name in ("dotenv", "env_file", "mounted key", "variable's URL"))

    until(f"machine {machine} serves the stack with its secrets", has_secrets, 180, interval_s=0.5, tolerate=ERRORS)
    request(machine, "GET", f"/reset/{link}", None, {})
    request(machine, "GET", f"/reset/{link}", None, {"Host": "unknown.test"})


def inspect(site: Site, machine: int) -> None:
    for words in COMMANDS:
        for form in ([], ["--json"]):
            # Some fail, such as `doctor` while a node is down. Their messages count too.
            done = site.attempt(machine, *form, *words)
            assert done.returncode != 2, f"{words} is no command: {done.stderr}"
            site.note(f"{' '.join([*form, *words])} on machine {machine}", done.stdout + done.stderr)
    for path in PAGES:
        with site.lan.inside(machine), closing(OwnerConnection("127.0.0.1:4480", site.data(machine))) as connection:
            connection.request("GET", path)
            site.note(f"GET {path} on machine {machine}", connection.getresponse().read())

    capsule = site.lan.home / f"{machine}.capsule"
    site.use(machine, "debug", "capture", capsule)
    site.note(f"the capsule of machine {machine}", capsule.read_bytes())


def use(site: Site, mirror: Node) -> None:
    site.use(1, "mirror", "use", "--plaintext", mirror.text("mirror", "token", site.ids[1], "--quota", "500MB"))
    for machine in site.lan.machines:
        site.lan.start(machine, "events", [mirror.binary, "--data", site.data(machine), "event", "listen"])
    deploy(site)
    primary = site.primary("shop")
    for machine in (primary, INGRESS):
        visit(machine)
    inspect(site, primary)

    site.kill(primary)
    survivor = next(it for it in WORKERS if it != primary)
    visit(INGRESS)
    for machine in (survivor, MEMBER, INGRESS):
        inspect(site, machine)

    # Whoever has this write has the earlier ones too.
    site.start(primary)
    site.use(1, "put", "control", CONTROL)
    site.use(1, "get", "control")
    site.note("mirror status", mirror.run("mirror", "status"))


def await_control(directory: Path) -> None:
    def is_found() -> bool:
        return any(contains(it, CONTROL) for it in files_in(directory).values())

    until(f"the search finds a plain value in {directory}", is_found, interval_s=1, tolerate=(FileNotFoundError,))


def search(site: Site, mirror: Node) -> int:
    directories = [site.data(MEMBER), site.data(INGRESS), mirror.data]
    for directory in directories:
        await_control(directory)
    assert any(contains(it, CONTROL) for it in site.outputs.values()), "the search misses a plain value in an output"

    mirror.stop()
    for machine in (MEMBER, INGRESS):
        site.lan.kill(machine)
    places = site.outputs | {log.name: log.read_bytes() for log in site.lan.home.glob("*.log")}
    for directory in directories:
        places |= files_in(directory)
    found = [(name, place) for name, value in SECRETS.items() for place in places if contains(places[place], value)]
    for name, place in found:
        print(f"the secret of the {name} is in {place}")
    print(f"{len(SECRETS)} secrets, {len(places)} outputs and files, {len(found)} findings")
    return int(bool(found))


def check_the_search() -> None:
    for padding in (b"", b"a", b"ab"):
        text = padding + CONTROL.encode() + b"end"
        for encoded in (text, base64.b64encode(text), text.hex().encode(), b"head" + zlib.compress(text, wbits=31)):
            assert contains(encoded, CONTROL) and not contains(encoded, SECRETS["dotenv"])


def main() -> int:
    binary, engine = read_options(__doc__)
    check_the_search()
    with (
        lan(f"access-secrets-{engine}", 5) as machines,
        Node(binary, machines.home / "mirror", "--quota", "1GB", listen=MIRROR, http="off") as mirror,
        closing(Site(machines, binary, engine)) as site,
    ):
        site.outputs = {}
        mirror.start(subcommand="mirror serve")
        use(site, mirror)
        return search(site, mirror)


if __name__ == "__main__":
    sys.exit(main())
