"""The features of the ingress with real clients, each through a failover: run_ingress.py BINARY [NAME...]."""

import base64
import json
import os
import re
import shutil
import socket
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from subprocess import SubprocessError
from typing import Any
from urllib.request import Request, urlopen

from acme_front import Front
from playwright.sync_api import sync_playwright
from quorate_harness import Node, Process, free_port, run, until
from quorate_harness.process import attempt
from web_site import HOST, PATIENCE_S, Site, self_signed

NewSite = Callable[..., Site]
CASES: list[Callable[[NewSite], None]] = []
OWN = 'certificate = "TLS"'
HEALTH = "grpc.health.v1.Health"


def case(function: Callable[[NewSite], None]) -> Callable[[NewSite], None]:
    CASES.append(function)
    return function


def eventually(what: str, holds: Callable[[], Any]) -> Any:
    return until(what, holds, PATIENCE_S, interval_s=0.5, tolerate=(OSError, SubprocessError, ValueError))


def set_certificate(site: Site, subject: str = "DNS:*.example.test") -> None:
    certificate, key = self_signed(site.directory, "own", subject)
    site.nodes[0].run("secret", "set", "TLS", input=certificate.read_bytes() + key.read_bytes())
    shutil.copy(certificate, site.directory / "root.pem")


def define(site: Site, name: str, command: list[object], http: str, version: str = "1") -> Path:
    """Writes a definition whose files are this directory's programs."""
    files = site.directory / name
    files.mkdir(exist_ok=True)
    for program in ("notes.py", "streams.py"):
        shutil.copy(Path(__file__).with_name(program), files)
    (files / "version").write_text(version)
    definition = site.directory / f"{name}.toml"
    definition.write_text(
        f'name = "{name}"\nartifact = "./{name}"\nttl = "3s"\nrun = {json.dumps([*map(str, command)])}\nhttp = {{ {http} }}\n'
    )
    return definition


def await_instance(site: Site, name: str, avoiding: Node | None = None) -> Node:
    def find() -> Node | None:
        ready = [it["node"] for it in site.status(name)["instances"] if it["state"] == "ready"]
        return next((node for node in site.nodes if node.id in ready and node is not avoiding), None)

    return until(f"{name} is ready", find, PATIENCE_S, tolerate=(Exception,))


def survivor(site: Site, primary: Node) -> Node:
    return next(node for node in site.nodes if node is not primary)


def curl(site: Site, node: Node, url: str, *flags: object, timeout_s: int = PATIENCE_S) -> str:
    """Requests `url` from the ingress of `node`, whose ports stand for 80 and 443."""
    routes = [f"{old}:{site.ip(node)}:{new}" for old, new in ((":80", site.http), (":443", site.https), (":", ""))]
    trust = ["--cacert", site.directory / "root.pem"] if (site.directory / "root.pem").exists() else []
    connect = [word for route in routes for word in ("--connect-to", route)]
    return run("curl", "-sS", "--noproxy", "*", "--path-as-is", *connect, *trust, *flags, url, timeout=timeout_s)


def raw(site: Site, node: Node, request: str) -> bytes:
    with socket.create_connection((site.ip(node), site.http), PATIENCE_S) as client:
        client.sendall(request.encode())
        return client.makefile("rb").read()


def issued(site: Site) -> int:
    return (site.directory / "pebble.log").read_text().count("Issued certificate")


@case
def paths_and_redirects_share_a_name_and_its_certificate(new_site: NewSite) -> None:
    site = new_site()
    site.start_acme()
    live, blog = free_port(), free_port()
    both = f"./notes.py {live} & exec ./notes.py {site.port}"
    routes = f'routes = [{{ path = "/live", port = {live} }}], redirect_from = "www.{HOST}"'
    site.nodes[0].retry(
        "app", "apply", define(site, "site", ["sh", "-c", both], f'port = {site.port}, host = "{HOST}", {routes}')
    )
    settings = f'port = {blog}, host = "{HOST}", path = "/blog", strip_path = true, allow_http = true'
    site.nodes[0].run("app", "apply", define(site, "blog", ["./notes.py", blog], settings, "blog"))
    clash = site.nodes[0].attempt(
        "app", "apply", define(site, "c", ["./notes.py"], f'port = 9, host = "{HOST}", path = "/live"')
    )
    assert f"`site` already has the host name {HOST}/live" in clash.stderr.decode(), clash

    def check(node: Node) -> None:
        def reached(url: str, *flags: object) -> tuple[int, str, str | None]:
            answer = json.loads(curl(site, node, url, *flags))
            return answer["port"], answer["path"], answer["headers"].get("x-forwarded-prefix")

        def redirect(url: str) -> str:
            return curl(site, node, url, "-o", os.devnull, "-w", "%{http_code} %{redirect_url}")

        assert reached(f"https://{HOST}/blogs", "-H", "X-Forwarded-Prefix: /x") == (site.port, "/blogs", None)
        assert reached(f"https://{HOST}/blog/a%2Fb?c=/../d") == (blog, "/a%2Fb?c=/../d", "/blog")
        assert reached(f"https://{HOST}/blog/%2e%2e/live/1") == (live, "/live/1", None)
        assert reached(f"http://{HOST}/blog") == (blog, "/", "/blog")
        assert redirect(f"http://{HOST}/a") == f"308 https://{HOST}:{site.https}/a"
        assert redirect(f"http://www.{HOST}/a?b") == f"308 https://{HOST}:{site.https}/a?b"
        assert redirect(f"https://www.{HOST}/a?b") == f"308 https://{HOST}/a?b"

    for node in site.nodes:
        for host in (HOST, f"www.{HOST}"):
            eventually("it has its certificate", partial(curl, site, node, f"https://{host}/"))
        check(node)
    assert issued(site) == 2
    for name in ("site", "blog"):
        assert not eventually("the status has them", partial(site.status, name)).get("warnings"), site.status(name)
    primary = await_instance(site, "site")
    primary.kill()
    check(survivor(site, primary))
    primary.start()
    # The other application takes over the certificate's record, and orders nothing.
    site.running().retry("app", "remove", "blog")
    eventually(
        "it is recorded", lambda: all(it["expires_ms"] for it in site.status("site")["deployment"]["certificates"])
    )
    assert issued(site) == 2


@case
def grpc_has_streams_and_trailers(new_site: NewSite) -> None:
    site = new_site()
    set_certificate(site)
    http = f'port = {site.port}, host = "{HOST}", allow_http = true, drain = "1s", {OWN}'
    command: list[object] = [sys.executable, "streams.py", "grpc", site.port]
    site.nodes[0].run("deploy", define(site, "rpc", command, http))
    primary = await_instance(site, "rpc")

    def call(node: Node, *words: str, flags: tuple[str, ...] = ()) -> list[object]:
        trust = ["-cacert", site.directory / "root.pem", "-authority", HOST]
        return ["grpcurl", *trust, *flags, f"{site.ip(node)}:{site.https}", *words]

    def watch(node: Node, name: str) -> Process:
        process = site.cleanup.enter_context(Process(site.directory / name).spawn(*call(node, f"{HEALTH}/Watch")))
        until("the stream has begun", lambda: "SERVING" in process.log.read_text())
        return process

    def await_unavailable(process: Process) -> None:
        until("the stream has ended", lambda: not process.is_running(), PATIENCE_S)
        assert "Code: Unavailable" in process.log.read_text(), process.log.read_text()

    for node in site.nodes:
        assert HEALTH in run(*call(node, "list"))
        assert "SERVING" in run(*call(node, f"{HEALTH}/Check"))
        unknown = attempt(*call(node, f"{HEALTH}/Check", flags=("-d", '{"service": "none"}')))
        assert b"Code: NotFound" in unknown.stderr, unknown
        assert "SERVING" in run(
            "grpcurl", "-plaintext", "-authority", HOST, f"{site.ip(node)}:{site.http}", f"{HEALTH}/Check"
        )
    entry = survivor(site, primary)
    run(sys.executable, Path(__file__).with_name("streams.py"), "cancel", f"{site.ip(entry)}:{site.http}", HOST)
    stream = watch(entry, "deploy.log")
    # Its trial asks for a page, which a server with only HTTP/2 cannot give.
    entry.run("deploy", define(site, "rpc", command, http, "2"))
    await_unavailable(stream)
    primary = await_instance(site, "rpc")
    entry = survivor(site, primary)
    stream = watch(entry, "failover.log")
    primary.kill()
    await_unavailable(stream)
    assert "SERVING" in run(*call(entry, f"{HEALTH}/Check"), timeout=PATIENCE_S)
    statuses = {it.get("grpc_status") for it in entry.documents("app", "logs", "rpc", "--access", "--lines", "5000")}
    assert {0, 5, 14} <= statuses, statuses


@case
def the_access_log_has_every_request_and_no_credentials(new_site: NewSite) -> None:
    site = new_site()
    site.deploy("1")
    primary = site.await_primary()
    entry = survivor(site, primary)
    follower = Process(site.directory / "followed.log")
    site.cleanup.enter_context(follower.spawn(*entry.command("app", "logs", "notes", "--access", "--follow")))
    credentials = ["-u", "ada:s3cret", "-b", "session=s3cret", "-e", "https://ada:s3cret@a.test/page?s3cret"]
    for number, node in enumerate(site.nodes):
        curl(site, node, f"http://{HOST}/first/{number}?token=s3cret", *credentials, "-A", 'a"\x9b[31m')
    curl(site, entry, f"http://{HOST}/too-large", "-d", "s3cret")
    attempt("curl", "-m", "1", "-H", f"Host: {HOST}", "-d", "5", f"http://{site.ip(entry)}:{site.http}/slow")

    with socket.create_connection((site.ip(entry), site.http)) as client:
        client.sendall(f"POST /half HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: 9\r\n\r\nhalf".encode())
        time.sleep(1)

    def entries() -> list[Any]:
        return [it for it in entry.documents("app", "logs", "notes", "--access") if "status" in it]

    until("all are logged", lambda: len(entries()) == 6)
    expected = [("/first/0", 200), ("/first/1", 200), ("/first/2", 200), ("/too-large", 413), ("/slow", 499)]
    expected.append(("/half", 499))
    assert [(it["path"], it["status"]) for it in entries()] == expected
    assert [it["node"] for it in entries()[:3]] == [node.id for node in site.nodes]
    assert entries()[0]["referer"] == "https://a.test/page" and primary.id.startswith(entries()[0]["instance"])
    lines = Request(f"http://{entry.http}/v1/apps/notes/access-log?lines=2", headers=entry.headers)
    assert len(json.load(urlopen(lines))) == 2
    until("they are counted", lambda: entry.json("app", "traffic", "notes")["total"]["requests"] == 4)
    total = entry.json("app", "traffic", "notes")["total"]
    assert total["client_errors"] == 1 and 0 < total["p50_us"] <= total["p99_us"], total
    metrics = urlopen(Request(f"http://{entry.http}/metrics", headers=entry.headers)).read()
    assert b'quorate_ingress_latency_seconds_count{app="notes"} 2' in metrics

    until("they are followed", lambda: "/half" in follower.log.read_text())
    primary.kill()
    curl(site, entry, f"http://{HOST}/after")
    assert "are missing" in entry.attempt("app", "logs", "notes", "--access").stderr.decode()
    primary.start()
    eventually("it serves again", lambda: curl(site, primary, f"http://{HOST}/back"))
    until("it is followed again", lambda: "/back" in follower.log.read_text(), PATIENCE_S)
    followed = re.findall(rf"{HOST}(/\S+)", follower.log.read_text())
    assert sorted(followed) == sorted([path for path, _ in expected] + ["/after", "/back"]), followed
    assert "\x9b" not in follower.log.read_text()
    assert len(entries()) == 8
    stored = b"".join(path.read_bytes() for path in site.directory.glob("*/access-logs/notes/*"))
    assert stored and b"s3cret" not in stored and base64.b64encode(b"ada:s3cret") not in stored

    site.deploy("1", http="https = false, access_log = false")
    assert b"has no access log" in entry.attempt("app", "logs", "notes", "--access").stderr


HAPROXY = """
defaults
    timeout connect 5s
    timeout client 60s
    timeout server 60s
    retries 3
    option redispatch 1
listen version_1
    bind 127.0.0.1:{ports[0]}
    default-server source 127.0.0.20 send-proxy
    {plain}
listen version_2
    bind 127.0.0.1:{ports[1]}
    option httpchk GET /.well-known/quorate/here/notes
    default-server source 127.0.0.20 send-proxy-v2 check check-ssl check-send-proxy verify none inter 200ms
    {secure}
listen terminating
    bind 127.0.0.1:{ports[2]} ssl crt {certificate}
    default-server source 127.0.0.20 send-proxy-v2-ssl
    {plain}
listen headers
    mode http
    bind 127.0.0.1:{ports[3]}
    option forwardfor
    http-request set-header X-Forwarded-Proto WSS
    http-request set-header X-Forwarded-User ada
    default-server source 127.0.0.21
    {plain}
"""


@case
def only_a_trusted_load_balancer_names_the_client(new_site: NewSite) -> None:
    trust = ["--ingress-proxy", "127.0.0.21", "--ingress-proxy-header", "X-Forwarded-User"]
    site = new_site("--ingress-proxy-protocol", "127.0.0.20", *trust)
    set_certificate(site)
    site.deploy("1", http=f"allow_http = true, {OWN}")
    both = site.directory / "both.pem"
    both.write_text("".join((site.directory / name).read_text() for name in ("own.crt", "own.key")))
    ports = [free_port() for _ in range(4)]

    def servers(port: int) -> str:
        return "\n    ".join(f"server {node.data.name} {site.ip(node)}:{port}" for node in site.nodes)

    config = site.directory / "haproxy.cfg"
    config.write_text(
        HAPROXY.format(ports=ports, plain=servers(site.http), secure=servers(site.https), certificate=both)
    )
    site.cleanup.enter_context(Process(site.directory / "haproxy.log").spawn("haproxy", "-db", "-f", config))
    claims = [
        "X-Forwarded-For: 192.0.2.66",
        "Forwarded: for=192.0.2.66",
        "X-Forwarded-Ssl: on",
        "X_Forwarded_User: eve",
    ]

    def seen(scheme: str, port: int) -> dict[str, str]:
        flags = ["--interface", "127.0.0.77", *(word for claim in claims for word in ("-H", claim))]
        headers = json.loads(curl(site, site.nodes[0], f"{scheme}://{HOST}:{port}/", *flags))["headers"]
        return {name: value for name, value in headers.items() if "forwarded" in name and "host" not in name}

    def check() -> None:
        for scheme, port in zip(["http", "https", "https"], ports, strict=False):
            found = eventually("it is served", partial(seen, scheme, port))
            assert found == {"x-forwarded-for": "127.0.0.77", "x-forwarded-proto": scheme}, found
        expected = {
            "x-forwarded-for": "127.0.0.77, 127.0.0.21",
            "x-forwarded-proto": "https",
            "x-forwarded-user": "ada",
        }
        assert eventually("it is served", partial(seen, "http", ports[3])) == expected

    check()
    primary = site.await_primary()
    entry = survivor(site, primary)
    assert b" 400 " in raw(
        site, entry, f"PROXY TCP4 192.0.2.66 127.0.0.1 1 80\r\nGET / HTTP/1.1\r\nHost: {HOST}\r\n\r\n"
    )
    assert attempt("curl", "--interface", "127.0.0.20", f"http://{site.ip(entry)}:{site.http}/").returncode in (52, 56)
    assert "without a PROXY header" in entry.log.read_text()
    primary.kill()
    check()
    until(
        "they are logged",
        lambda: (
            {it.get("client") for it in entry.documents("app", "logs", "notes", "--access")} - {None} == {"127.0.0.77"}
        ),
    )


@case
def an_address_has_https_without_a_server_name(new_site: NewSite) -> None:
    site = new_site()
    site.start_acme()
    here = "/.well-known/quorate/here/notes"
    assert "not ready" in eventually(
        "a check needs no certificate", lambda: run("curl", "-k", f"https://127.0.0.1:{site.https}{here}")
    )
    hosts = [site.ip(node) for node in site.nodes]
    site.nodes[0].retry(
        "app",
        "apply",
        define(site, "notes", ["./notes.py", site.port], f"port = {site.port}, host = {json.dumps(hosts)}"),
    )

    def version(node: Node) -> str:
        return str(json.loads(curl(site, node, f"https://{site.ip(node)}/"))["version"])

    assert [eventually("it has a certificate", partial(version, node)) for node in site.nodes] == ["1"] * 3
    primary = await_instance(site, "notes")
    primary.kill()
    assert version(survivor(site, primary)) == "1"


@case
def acme_has_a_binding_renewal_information_and_dates(new_site: NewSite) -> None:
    key = base64.urlsafe_b64encode(os.urandom(32)).decode()
    site = new_site()
    front = Front(site)
    life_s = 240
    binding = {"externalAccountBindingRequired": True, "externalAccountMACKeys": {"kid-1": key.rstrip("=")}}
    site.start_acme(certificateValidityPeriod=life_s, **binding)
    front.busy_until = time.time() + 3 * 86_400
    site.deploy("1", http="")
    site.await_warning("limits the rate of orders")
    assert time.strftime("the next order is at %Y-%m-%d", time.gmtime(front.busy_until)) in str(
        site.status()["warnings"]
    )
    front.busy_until = 0
    site.deploy("1", http="")
    site.await_warning("acme_eab_key_id")
    (site.directory / "key").write_text(f"\ufeff{key}\r\n")
    for node in site.nodes:
        node.flags += ("--acme-eab-key-id", "kid-1", "--acme-eab-key-file", site.directory / "key")
        node.restart()
    site.await_primary()
    site.deploy("1", http="")
    until("the authority is asked", lambda: front.inquiries, PATIENCE_S)
    first_at = time.monotonic()
    primary = site.await_primary()
    # Pebble tries only one address.
    site.dns_answer = site.ip(survivor(site, primary))
    primary.kill()
    until("it is renewed early", lambda: issued(site) == 2, life_s / 2 - 10 - (time.monotonic() - first_at))
    assert front.replaced == front.inquiries[:1], (front.replaced, front.inquiries)
    serial = base64.urlsafe_b64decode(front.replaced[0].split(".")[1] + "==").hex()
    assert f"Issued certificate serial {serial.lstrip('0')}" in (site.directory / "pebble.log").read_text().replace(
        "serial 0", "serial "
    )
    assert eventually("it serves", lambda: curl(site, site.running(), f"https://{HOST}/"))


@case
def http_follows_its_specification(new_site: NewSite) -> None:
    site = new_site()
    set_certificate(site)
    site.deploy("1", http=f"allow_http = true, {OWN}")
    upload = site.directory / "upload"
    upload.write_bytes(bytes(9 << 20))

    def check(node: Node) -> None:
        for flag, version in (("--http1.1", "1.1"), ("--http2", "2")):
            fetch = partial(curl, site, node)
            assert json.loads(fetch(f"https://{HOST}/", flag))["headers"]["via"] == f"{version} quorate"
            heads = fetch(f"https://{HOST}/hints", flag, "--include").lower()
            assert re.search(r" 103 .*link: </a.css>.* 200 .*page", heads, re.DOTALL), heads
            assert fetch(f"https://{HOST}/coded", flag, "-o", os.devnull, "-w", "%{http_code}") == "502"
            assert len(fetch(f"https://{HOST}/large", flag)) == (20 << 20) + 2
            assert fetch(f"https://{HOST}/upload", flag, "--data-binary", f"@{upload}") == str(9 << 20)
            early = ["--data-binary", f"@{upload}", "-H", "Host: other.example.test", "-H", "Expect:"]
            assert "No application" in fetch(f"https://{HOST}/", flag, *early)
            assert " 404" in fetch("https://notes.example.test/", flag, "--head", "-H", "Host: other.example.test")
        assert b" 103 " not in raw(site, node, f"GET /hints HTTP/1.0\r\nHost: {HOST}\r\n\r\n")
        first, second = (f"GET {path} HTTP/1.1\r\nHost: {HOST}\r\n" for path in ("/large", "/hints"))
        pipelined = raw(site, node, f"{first}\r\n{second}Connection: close\r\n\r\n")
        assert pipelined.count(b'xx"HTTP/1.1 103 ') == 1 and pipelined.endswith(b'"page"')
        for headers, status in (
            (f"Host: {HOST}\r\nHost: other.test\r\n", b"400"),
            ("", b"400"),
            (f"Host: {HOST}/a\r\n", b"400"),
            (f"Host: {HOST}\r\nTransfer-Encoding: gzip, chunked\r\n", b"501"),
        ):
            answer = raw(site, node, f"POST /notes HTTP/1.1\r\n{headers}Connection: close\r\n\r\n0\r\n\r\n")
            assert answer.split()[1] == status, (headers, answer)

    primary = site.await_primary()
    check(primary)
    primary.kill()
    check(survivor(site, primary))


@case
def a_slow_download_outlasts_the_idle_timeout(new_site: NewSite) -> None:
    site = new_site()
    set_certificate(site)
    site.deploy("1", http=OWN)
    flags = ["--http2", "--limit-rate", "100k", "-o", os.devnull, "-w", "%{size_download}"]
    assert curl(site, site.nodes[0], f"https://{HOST}/large", *flags, timeout_s=400) == str((20 << 20) + 2)


CONNECT = """url => {
    window.seen = [];
    const connect = () => {
        const socket = new WebSocket(url);
        socket.onmessage = ({ data }) => {
            if (typeof data === "string") seen.push(data);
            socket.send("more");
        };
        socket.onclose = ({ code, wasClean }) => {
            seen.push(`${code} ${wasClean}`);
            connect();
        };
    };
    connect();
}"""


@case
def a_websocket_is_closed_cleanly_at_a_deploy(new_site: NewSite) -> None:
    site = new_site()
    set_certificate(site)
    command: list[object] = [sys.executable, "streams.py", "websocket", site.port]
    http = f'port = {site.port}, host = "{HOST}", {OWN}'
    site.nodes[0].run("deploy", define(site, "chat", command, http))
    primary = await_instance(site, "chat")
    entry = survivor(site, primary)
    flags = ["--disable-gpu", "--disable-background-networking", f"--host-resolver-rules=MAP {HOST} {site.ip(entry)}"]
    with (
        sync_playwright() as playwright,
        playwright.chromium.launch(executable_path=shutil.which("chromium"), args=flags) as browser,
    ):
        page = browser.new_page(ignore_https_errors=True)
        page.goto(f"https://{HOST}:{site.https}/.well-known/quorate/here/chat")

        def await_events(count: int) -> list[str]:
            page.wait_for_function(f"seen.length >= {count}", timeout=PATIENCE_S * 1000)
            return list(page.evaluate("seen"))

        page.evaluate(CONNECT, f"wss://{HOST}:{site.https}/")
        await_events(1)
        entry.run("deploy", define(site, "chat", command, http, "2"))
        assert await_events(3) == [f"1 {primary.id}", "1012 true", f"2 {primary.id}"], await_events(3)
        primary.kill()
        assert await_events(5)[4] == f"2 {await_instance(site, 'chat', primary).id}", await_events(5)


def main() -> int:
    binary = Path(sys.argv[1]).resolve()
    failed = 0
    for function in CASES:
        if sys.argv[2:] and not any(name in function.__name__ for name in sys.argv[2:]):
            continue
        print(function.__name__, flush=True)
        try:
            with tempfile.TemporaryDirectory() as directory, ExitStack() as cleanup:
                function(partial(Site, binary, Path(directory), cleanup))
        except (AssertionError, OSError, SubprocessError):
            traceback.print_exc()
            failed += 1
    print(f"{failed} failed")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
