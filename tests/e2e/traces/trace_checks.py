"""Checks the traces that real nodes send to an OTLP receiver. Run by `cargo xtask test traces`."""

import gzip
import json
import secrets
import socket
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from tempfile import NamedTemporaryFile, TemporaryDirectory
from typing import Any

from opentelemetry.proto.collector.trace.v1 import trace_service_pb2  # type: ignore[import-not-found]
from quorate_harness import free_port, retry
from trace_nodes import ENVIRONMENT, Node, cluster, collector

CLIENT_SPAN = "00f067aa0ba902b7"
SECRET = "confidential"
"""Part of every key, value and credential."""
REGISTRY, STORE = "/v1/registry/keys/", "/v1/stores/main/keys/"
WRITE = f"PUT {REGISTRY}{{*key}} > registry write"


@dataclass(frozen=True)
class Span:
    trace: str
    id: str
    parent: str
    name: str
    node: str
    start_ns: int
    end_ns: int
    attributes: dict[str, Any]


def attributes(pairs: Iterable[Any]) -> dict[str, Any]:
    return {pair.key: getattr(pair.value, pair.value.WhichOneof("value")) for pair in pairs}


class Receiver:
    def __init__(self) -> None:
        self.spans: list[Span] = []
        self.bodies: list[bytes] = []
        self.resources: dict[str, dict[str, Any]] = {}

    def receive(self, request: BaseHTTPRequestHandler, body: bytes) -> None:
        assert (request.path, request.headers["Content-Type"]) == ("/v1/traces", "application/x-protobuf")
        assert request.headers["Authorization"] == f"Bearer {SECRET}"
        body = gzip.decompress(body) if request.headers["Content-Encoding"] == "gzip" else body
        self.bodies.append(body)
        for group in trace_service_pb2.ExportTraceServiceRequest.FromString(body).resource_spans:
            resource = attributes(group.resource.attributes)
            node = resource["service.instance.id"]
            self.resources[node] = resource
            for span in (span for scope in group.scope_spans for span in scope.spans):
                ids = span.trace_id.hex(), span.span_id.hex(), span.parent_span_id.hex()
                times = span.start_time_unix_nano, span.end_time_unix_nano
                self.spans.append(Span(*ids, span.name, node, *times, attributes(span.attributes)))

    def named(self, name: str, trace: str | None = None) -> list[Span]:
        found = [span for span in self.spans if span.name == name and trace in (None, span.trace)]
        assert found, f"no span is named {name}"
        return found

    def paths(self, trace: str) -> list[tuple[str, Span]]:
        """Returns each span with the names from the root down to it. Fails unless the trace is connected."""
        spans = {span.id: span for span in self.spans if span.trace == trace}

        def path(span: Span) -> list[Span]:
            if span.parent in ("", CLIENT_SPAN):
                return [span]
            assert span.parent in spans, f"{span} has no parent"
            return [*path(spans[span.parent]), span]

        paths = sorted(map(path, spans.values()), key=lambda path: [span.start_ns for span in path])
        assert sum(len(path) == 1 for path in paths) == 1, "a trace should have one root"
        return [(" > ".join(span.name for span in path), path[-1]) for path in paths]

    def expect(self, trace: str, path: str, nodes: Iterable[Node]) -> None:
        """Waits until each of `nodes`, and no other, has sent one span with this path."""
        expected = sorted(node.id for node in nodes)

        def check() -> None:
            paths = self.paths(trace)
            found = sorted(span.node for its, span in paths if its == path)
            assert found == expected, (path, [(its, span.node[:8]) for its, span in paths])

        retry(check)

    def show(self, trace: str) -> None:
        for path, span in self.paths(trace):
            name = "  " * path.count(" > ") + span.name
            print(f"    {name:<48} {span.node[:8]} {(span.end_ns - span.start_ns) / 1e6:8.1f} ms")


def new_trace(flags: str = "01") -> tuple[str, str]:
    trace = secrets.token_hex(16)
    return trace, f"00-{trace}-{CLIENT_SPAN}-{flags}"


def put(node: Node, route: str) -> str:
    trace, parent = new_trace()
    node.request("PUT", f"{route}{SECRET}-{trace}", SECRET, traceparent=parent)
    return trace


def exporting(url: str, **more: str) -> dict[str, str]:
    variables = {
        "EXPORTER_OTLP_ENDPOINT": url,
        "EXPORTER_OTLP_HEADERS": f"Authorization=Bearer%20{SECRET}",
        "BSP_SCHEDULE_DELAY": "100",
    }
    return {f"OTEL_{name}": value for name, value in (variables | more).items()}


def check_writes(receiver: Receiver, nodes: list[Node]) -> None:
    leader, follower, _ = nodes
    trace = put(follower, REGISTRY)
    receiver.expect(trace, f"{WRITE} > forward > serve > commit", [leader])
    receiver.expect(trace, f"{WRITE} > forward > serve > commit > persist > fsync", nodes)
    receiver.show(trace)
    receiver.expect(put(leader, REGISTRY), f"{WRITE} > commit > persist > fsync", nodes)
    receiver.expect(put(follower, STORE), f"PUT {STORE}{{*key}} > store write > persist > fsync", nodes)

    follower.run("store", "create", "other")
    for node in nodes:
        retry(partial(put, node, "/v1/stores/other/keys/"))

    def check_secondary_store() -> None:
        trace = put(follower, "/v1/stores/other/keys/")
        time.sleep(0.5)
        assert {span.node for span in receiver.named("fsync", trace)} == {node.id for node in nodes}

    # The store's own links may come up after the first writes.
    retry(check_secondary_store)

    trace, parent = new_trace()
    follower.request("GET", f"{REGISTRY}ready", traceparent=parent)
    receiver.expect(trace, f"GET {REGISTRY}{{*key}} > registry read > forward > serve", [leader])

    trace, parent = new_trace()
    follower.run("reg", "put", SECRET, SECRET, env=ENVIRONMENT | {"TRACEPARENT": parent})
    receiver.expect(trace, "command > registry write > forward > serve > commit > persist > fsync", nodes)

    follower.request("GET", "/v1/services", traceparent="invalid")
    assert retry(lambda: receiver.named("GET /v1/services"))[0].parent == ""


def check_concurrent_writes(receiver: Receiver, nodes: list[Node]) -> None:
    """Identical requests that share messages and fsyncs must each be traced to their own log entry."""

    def write(index: int) -> tuple[str, int]:
        trace, parent = new_trace("01" if index % 2 else "00")
        answer = nodes[index % 3].request("PUT", f"{REGISTRY}same", "same", traceparent=parent)
        return trace, json.loads(answer)["revision"]

    with ThreadPoolExecutor(24) as pool:
        writes = list(pool.map(write, range(240)))
    for trace, revision in writes[1::2]:
        [commit] = retry(partial(receiver.named, "commit", trace))
        assert commit.attributes["quorate.revision"] == revision
    assert not {trace for trace, _ in writes[::2]} & {span.trace for span in receiver.spans}


def apply_program(node: Node) -> None:
    port = free_port()
    run = [sys.executable, str(Path(__file__).resolve().with_name("trace_program.py")), str(port)]
    with NamedTemporaryFile("w", suffix=".toml") as file:
        file.write(f'name = "shop"\nrun = {json.dumps(run)}\nready = "tcp:{port}"\n')
        file.write(f'service.web = {{ port = {port} }}\ndatabase.main = {{ path = "main.db" }}\n')
        file.flush()
        node.run("app", "apply", file.name)


def check_call_and_event(receiver: Receiver, nodes: list[Node]) -> None:
    caller, publisher, subscriber = nodes
    connection = subscriber.connect()
    connection.request("GET", "/v1/events?subject=sold")
    events = (json.loads(line[5:]) for line in connection.getresponse() if line.startswith(b"data:"))
    assert next(events) == {"event": "live"}
    trace, parent = new_trace()
    assert caller.request("POST", "/v1/call/web/buy", publisher.http, traceparent=parent, tracestate="a=b") == b"a=b"
    path = "POST /v1/call/{*path} > call web > POST /v1/events/{subject} > publish"
    receiver.expect(trace, path, [publisher])
    receiver.expect(trace, f"{path} > deliver", [subscriber])
    assert next(events)["traceparent"] == f"00-{trace}-{receiver.named('deliver', trace)[0].id}-01"
    connection.close()
    receiver.show(trace)


def check_failover(receiver: Receiver, nodes: list[Node], primary: Node) -> None:
    """Kills a node that both runs the application and leads the cluster."""
    if primary is not nodes[0]:
        primary.retry("cluster", "transfer-leader", primary.id)
    before = len(receiver.spans)
    primary.kill()
    [root] = retry(lambda: receiver.named("failover"))
    assert (root.attributes["quorate.app"], root.attributes["quorate.from"]) == ("shop", primary.id)
    successor = [node for node in nodes if node.id == root.attributes["quorate.to"]]
    for step in ("detect failure and elect", "take over database", "start program", "await readiness"):
        receiver.expect(root.trace, f"failover > {step}", successor)
    assert all(root.start_ns <= it.start_ns <= it.end_ns <= root.end_ns for _, it in receiver.paths(root.trace))
    receiver.show(root.trace)

    def check_election() -> None:
        assert any(span.name == "elect leader" for span in receiver.spans[before:])

    retry(check_election)


def check_three_nodes(binary: str) -> None:
    receiver = Receiver()
    with collector(receiver.receive) as url:
        other = exporting(url, EXPORTER_OTLP_COMPRESSION="gzip", SERVICE_NAME="edge", RESOURCE_ATTRIBUTES="site=a%20b")
        with cluster((binary, exporting(url)), (binary, exporting(url)), (binary, other), flags=["--apps"]) as nodes:
            check_writes(receiver, nodes)
            check_concurrent_writes(receiver, nodes)
            assert [receiver.resources[node.id]["service.name"] for node in nodes] == ["quorate", "quorate", "edge"]
            assert receiver.resources[nodes[2].id]["site"] == "a b"
            status = nodes[0].json("status")["traces"]
            assert status["exported"] > 0 and status["dropped"] == 0 and "error" not in status, status
            assert b"\nquorate_trace_spans_dropped_total 0\n" in nodes[0].request("GET", "/metrics")
            apply_program(nodes[0])
            primary = retry(lambda: receiver.named("start"))[0].node
            check_call_and_event(receiver, nodes)
            check_failover(receiver, nodes, next(node for node in nodes if node.id == primary))
    assert not any(SECRET.encode() in body for body in receiver.bodies)


def check_mixed_cluster(binary: str, other: str) -> None:
    """A node that does not trace, as a follower and as the leader, must receive nothing that it rejects."""
    receiver = Receiver()
    with collector(receiver.receive) as url:
        tracing_member = binary, exporting(url)
        with cluster(tracing_member, tracing_member, (other, {})) as nodes:
            *tracing, plain = nodes
            receiver.expect(put(tracing[1], REGISTRY), f"{WRITE} > forward > serve > commit > persist", tracing)
            trace = put(tracing[1], STORE)
            assert plain.retry("get", f"{SECRET}-{trace}")["value"] == SECRET
            plain.run("reg", "put", "key", "value", env=ENVIRONMENT | {"TRACEPARENT": new_trace()[1]})
            if plain.http:
                check_untraced_subscriber(tracing[0], plain)
            tracing[0].run("cluster", "transfer-leader", plain.id)
            receiver.expect(retry(lambda: put(tracing[1], REGISTRY)), f"{WRITE} > forward", tracing[1:])
            for node in nodes:
                assert not node.json("status")["closed"].get("undecodable")
            assert "traces" not in plain.json("status")


def check_untraced_subscriber(publisher: Node, subscriber: Node) -> None:
    connection = subscriber.connect()
    connection.request("GET", "/v1/events?subject=sold")
    events = (json.loads(line[5:]) for line in connection.getresponse() if line.startswith(b"data:"))
    assert next(events) == {"event": "live"}
    publisher.request("POST", "/v1/events/sold", "17", traceparent=new_trace()[1])
    assert next(events) == {"event": "said", "node": publisher.id, "subject": "sold", "value": "17"}
    connection.close()


def warning(node: Node) -> str:
    [check] = [check for check in node.documents("doctor") if check.get("check") == "traces"]
    assert check.get("warning"), check
    return str(check["finding"])


def check_stalled_collector(binary: str) -> None:
    """The collector answers only after the last request has been answered, so no request can wait for it."""
    release = threading.Event()

    def stall(*_: object) -> None:
        release.wait()

    with collector(stall) as url:
        variables = exporting(url, BSP_MAX_QUEUE_SIZE="16", EXPORTER_OTLP_TIMEOUT="3600000")
        with cluster((binary, variables)) as [node]:
            for _ in range(100):
                put(node, REGISTRY)
            status = node.json("status")["traces"]
            assert status["exported"] == 0 and status["dropped"] >= 400, status
        assert node.process.returncode == 0, "a stalled collector should not prevent a shutdown"
        release.set()


def check_problems_are_reported(binary: str) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"http://user:{SECRET}@127.0.0.1:{closed.getsockname()[1]}"
        with cluster((binary, exporting(url))) as [node]:
            put(node, REGISTRY)
            finding = retry(lambda: warning(node))
            assert "refused" in finding and SECRET not in finding + node.log.read_text(), finding
            print(f"    {finding}")
        with cluster((binary, exporting(url, EXPORTER_OTLP_PROTOCOL="grpc"))) as [node]:
            assert "OTEL_EXPORTER_OTLP_PROTOCOL is `grpc`" in warning(node)
            print(f"    {warning(node)}")


def check_mutual_tls(binary: str) -> None:
    receiver = Receiver()
    with TemporaryDirectory() as directory:
        certificate, key = f"{directory}/certificate.pem", f"{directory}/key.pem"
        create = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN=test"
        extensions = ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"]
        subprocess.run(
            [*create.split(), *extensions, "-keyout", key, "-out", certificate], capture_output=True, check=True
        )
        tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=certificate)
        tls.verify_mode = ssl.CERT_REQUIRED
        tls.load_cert_chain(certificate, key)
        with collector(receiver.receive, tls) as url:
            variables = exporting(url, EXPORTER_OTLP_CLIENT_CERTIFICATE=certificate, EXPORTER_OTLP_CLIENT_KEY=key)
            with cluster((binary, variables)) as [node]:
                put(node, REGISTRY)
                assert "certificate" in retry(lambda: warning(node)).lower()
            # Only the shutdown exports these spans.
            variables |= {"OTEL_EXPORTER_OTLP_CERTIFICATE": certificate, "OTEL_BSP_SCHEDULE_DELAY": "3600000"}
            with cluster((binary, variables)) as [node]:
                trace = put(node, REGISTRY)
            receiver.expect(trace, f"{WRITE} > commit > persist > fsync", [node])


def main(binary: str, *earlier: str) -> None:
    for check in (check_three_nodes, check_stalled_collector, check_problems_are_reported, check_mutual_tls):
        print(check.__name__, flush=True)
        check(binary)
    for other in (binary, *earlier):
        print("check_mixed_cluster with", other, flush=True)
        check_mixed_cluster(binary, other)
    print("all checks passed")


if __name__ == "__main__":
    main(*(str(Path(argument).resolve()) for argument in sys.argv[1:]))
