#!/usr/bin/env python3
"""Measures Quorate's ingress beside Caddy and HAProxy, in front of the same nginx on the same node.

    cargo xtask python tests/bench/ingress.py BINARY [--seconds N] [--rounds N] [--body-bytes N] [--proxies NAME...]

nginx runs as an application, and returns a constant body. h2load sends HTTP/1.1 over persistent connections, so HTTPS
measures encryption and not handshakes. Added latency is the median with one connection, less that of plain HTTP
straight to nginx. The systems take turns, and each figure is the median of its rounds.

Every proxy may use all cores, keeps its connections to nginx open, and adds X-Forwarded-For. Only Quorate writes an
access log, as it does by default.
"""

import argparse
import json
import os
import re
import socket
import ssl
import statistics
import tempfile
from collections import defaultdict
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from quorate_harness import Failure, Node, Process, free_port, report, require, run, until

HOST = "bench.example.test"
DIRECT = "direct"
SOURCES = {"caddy": "conda-forge's or Debian's caddy", "haproxy": "Debian's haproxy"}
# nginx limits the length of a string in its configuration.
MAX_BODY_BYTES = 4000
NGINX = """
daemon off;
master_process off;
pid {home}/nginx.pid;
events {{ worker_connections 4096; }}
http {{
    access_log off;
    keepalive_requests 1000000000;
    client_body_temp_path {home}; proxy_temp_path {home}; fastcgi_temp_path {home};
    uwsgi_temp_path {home}; scgi_temp_path {home};
    server {{
        listen 127.0.0.1:{backend};
        return 200 "{body}";
    }}
}}
"""
CADDY = """
{{
    admin off
    auto_https off
    servers {{
        protocols h1 h2
    }}
}}
{scheme}://{host}:{port} {{
    bind 127.0.0.1
    {tls}
    reverse_proxy 127.0.0.1:{backend} {{
        transport http {{
            keepalive_idle_conns_per_host 4096
            compression off
        }}
    }}
}}
"""
HAPROXY = """
global
    maxconn 1000
defaults
    mode http
    timeout connect 5s
    timeout client 75s
    timeout server 75s
listen bench
    bind 127.0.0.1:{port} {tls}
    option forwardfor
    http-reuse always
    server nginx 127.0.0.1:{backend}
"""


@dataclass(frozen=True)
class Endpoint:
    scheme: str
    port: int

    def load(self, connections: int, seconds: int, *flags: object) -> float:
        """Returns the requests a second."""
        target = ["--connect-to", f"127.0.0.1:{self.port}", f"{self.scheme}://{HOST}:{self.port}/"]
        timing = ["--warm-up-time", "200ms", "--duration", seconds]
        summary = run("h2load", "--h1", "--clients", connections, *timing, *flags, *target, timeout=seconds + 60)
        succeeded = re.search(r" ([1-9]\d*) succeeded, 0 failed, 0 errored, 0 timeout", summary)
        if not succeeded or " 0 3xx, 0 4xx, 0 5xx" not in summary:
            raise Failure(f"requests to {self} failed:\n{summary}")
        return int(succeeded[1]) / seconds

    def median_us(self, seconds: int, log: Path) -> float:
        log.write_text("")
        self.load(1, seconds, "--log-file", log)
        return statistics.median(int(line.split()[2]) for line in log.read_text().splitlines())


class Site:
    """nginx on a node with an ingress, and the other proxies in front of it."""

    def __init__(self, home: Path, scheme: str, body: str, cleanup: ExitStack) -> None:
        self.home = home
        self.scheme = scheme
        self.body = body
        self.cleanup = cleanup
        self.backend = free_port()
        self.certificate = home / "certificate.pem"
        self.key = home / "key.pem"
        self.both = home / "both.pem"
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", self.key]
        names = ["-subj", f"/CN={HOST}", "-addext", f"subjectAltName=DNS:{HOST}"]
        run("openssl", "req", "-x509", *key, *names, "-addext", "basicConstraints=CA:FALSE", "-out", self.certificate)
        self.both.write_bytes(self.certificate.read_bytes() + self.key.read_bytes())

    def start_quorate(self, binary: Path, nginx: str) -> Endpoint:
        ports = {"http": free_port(), "https": free_port()}
        flags = [f"--ingress-{scheme}=127.0.0.1:{port}" for scheme, port in ports.items()]
        # No certificate should be ordered. If one were, the order must not leave this machine.
        flags.append(f"--acme-directory=https://127.0.0.1:{free_port()}/")
        node = self.cleanup.enter_context(Node(binary, self.home / "node", "--apps", *flags, http="off").start())
        node.run("cluster", "init")
        node.retry("secret", "set", "TLS", "--file", self.both)
        config = self.home / "nginx.conf"
        config.write_text(NGINX.format(home=self.home, backend=self.backend, body=self.body))
        command = json.dumps([nginx, "-e", "stderr", "-c", str(config)])
        tls = 'certificate = "TLS"' if self.scheme == "https" else "https = false"
        http = f'{{ port = {self.backend}, host = "{HOST}", {tls} }}'
        definition = self.home / "bench.toml"
        definition.write_text(f'name = "bench"\nrun = {command}\nttl = "60s"\nhttp = {http}\n')
        node.run("app", "apply", definition)
        return self.await_endpoint(ports[self.scheme])

    def start_caddy(self) -> Endpoint:
        tls = f"tls {self.certificate} {self.key}"
        return self.start_proxy("caddy", CADDY, tls, "run", "--adapter", "caddyfile", "--config")

    def start_haproxy(self) -> Endpoint:
        return self.start_proxy("haproxy", HAPROXY, f"ssl crt {self.both}", "-db", "-f")

    def start_proxy(self, program: str, template: str, tls: str, *arguments: str) -> Endpoint:
        port = free_port()
        config = self.home / f"{program}.conf"
        tls = tls if self.scheme == "https" else ""
        config.write_text(template.format(scheme=self.scheme, host=HOST, port=port, tls=tls, backend=self.backend))
        # Caddy would otherwise save its state in the user's home directory.
        environment = os.environ | dict.fromkeys(("XDG_CONFIG_HOME", "XDG_DATA_HOME"), str(self.home))
        process = Process(self.home / f"{program}.log").spawn(program, *arguments, config, env=environment)
        self.cleanup.enter_context(process)
        return self.await_endpoint(port)

    def await_endpoint(self, port: int) -> Endpoint:
        until(f"port {port} leads to nginx", partial(self.serves, port), tolerate=(OSError, HTTPException))
        return Endpoint(self.scheme, port)

    def serves(self, port: int) -> bool:
        with closing(HTTPConnection(HOST, port)) as connection:
            connection.sock = socket.create_connection(("127.0.0.1", port), 30)
            if self.scheme == "https":
                context = ssl.create_default_context(cafile=self.certificate)
                connection.sock = context.wrap_socket(connection.sock, server_hostname=HOST)
            connection.request("GET", "/")
            return connection.getresponse().read() == self.body.encode()


def measure(scheme: str, nginx: str, options: argparse.Namespace) -> None:
    rates: dict[str, list[float]] = defaultdict(list)
    medians: dict[str, list[float]] = defaultdict(list)
    with tempfile.TemporaryDirectory() as home, ExitStack() as cleanup:
        site = Site(Path(home), scheme, "x" * options.body_bytes, cleanup)
        endpoints = {DIRECT: Endpoint("http", site.backend)}
        endpoints["Quorate"] = site.start_quorate(options.binary.resolve(), nginx)
        if "caddy" in options.proxies:
            endpoints["Caddy"] = site.start_caddy()
        if "haproxy" in options.proxies:
            endpoints["HAProxy"] = site.start_haproxy()
        for _ in range(options.rounds):
            for system, endpoint in endpoints.items():
                rates[system].append(endpoint.load(options.connections, options.seconds))
            for system, endpoint in endpoints.items():
                medians[system].append(endpoint.median_us(options.seconds, site.home / "latencies"))
    title = scheme.upper()
    for system in endpoints:
        # nginx itself is only reached without TLS, so its rate is no figure for HTTPS.
        if system != DIRECT or scheme == "http":
            report(
                f"{title} requests, {options.connections} connections", system, statistics.median(rates[system]), "1/s"
            )
            report(f"{title} latency, median", system, statistics.median(medians[system]), "µs")
        if system != DIRECT:
            added = [own - direct for own, direct in zip(medians[system], medians[DIRECT], strict=True)]
            report(f"{title} added latency, median", system, statistics.median(added), "µs")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, help="quorate")
    parser.add_argument("--seconds", type=int, default=2, metavar="N", help="of each run")
    parser.add_argument("--rounds", type=int, default=3, metavar="N")
    parser.add_argument("--connections", type=int, default=64, metavar="N", help="for the requests a second")
    parser.add_argument("--body-bytes", type=int, default=100, metavar="N", help=f"at most {MAX_BODY_BYTES}")
    parser.add_argument("--proxies", nargs="*", choices=SOURCES, default=list(SOURCES))
    parser.add_argument("--schemes", nargs="+", choices=("http", "https"), default=["http", "https"])
    options = parser.parse_args()
    if not 0 < options.body_bytes <= MAX_BODY_BYTES:
        parser.error(f"the body must have 1 to {MAX_BODY_BYTES} bytes")
    nginx = require("nginx", "Debian's nginx-light")
    require("h2load", "Debian's nghttp2-client")
    require("openssl", "Debian's openssl")
    for proxy in options.proxies:
        require(proxy, SOURCES[proxy])
    for scheme in options.schemes:
        measure(scheme, nginx, options)


if __name__ == "__main__":
    main()
