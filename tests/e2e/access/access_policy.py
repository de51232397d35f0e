"""Calls every operation of every listener as every kind of caller, and compares the decisions with `policy.txt`.
The same action must get the same decision and the same audit record on each listener.

The operations come from the node's OpenAPI document and from the other listeners' route tables, so a new one fails
this test until `--update` has added its row.
"""

import argparse
import difflib
import json
import re
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from access_site import Guarded, Request, b64
from quorate_harness import ROOT

TABLE = Path(__file__).with_name("policy.txt")
DAEMON = ROOT / "runtime-tokio/daemon"
KEY = "team/a"
TOKENS = {
    "full": [],
    "read": ["--read-only"],
    "write": ["--write-only"],
    "inside": ["--prefix", "team/"],
    "outside": ["--prefix", "other/"],
}
HEADER = f"""\
# Who passes the access check of each operation. `cargo xtask test access -- --update` rewrites this file.
#
# none: no token. revoked: a token that was revoked. full, read, write: tokens without a prefix.
# inside, outside: tokens whose prefix does and does not cover `{KEY}`, the key or name in each request.
# The node's owner may do everything. A lease that does not exist is "not found" for all who may write.

"""
PARAMETERS = {"store": "main", "key": KEY, "lease": "4242", "subject": "team.a"}
ETCD_BODIES: dict[str, object] = {
    "kv/txn": {"success": [{"request_put": {"key": b64(KEY)}}]},
    "kv/compaction": {"revision": 1},
    "watch": {"create_request": {"key": b64(KEY)}},
    "lease/grant": {"TTL": 60},
    "election/proclaim": {"leader": {"name": b64(KEY), "key": b64(f"{KEY}/1"), "rev": 1}},
    "election/resign": {"leader": {"name": b64(KEY), "key": b64(f"{KEY}/1"), "rev": 1}},
}
HTTP_BODIES: dict[str, object] = {
    "/v1/registry/txn": {"then": [{"put": {"key": KEY, "value": "1"}}]},
    "/v1/registry/range": {"select": {"keys": {"prefix": KEY}}},
    "/v1/registry/range/delete": {"keys": {"prefix": KEY}},
    "/v1/registry/compact": {"revision": 1},
    "/v1/registry/leases": {"ttl_ms": 60000},
    "/v1/registry/chosen-leases": {"id": 77, "ttl_ms": 60000},
}
# One action through two listeners.
SAME_ACTIONS = [
    ("GET /v1/registry/keys/{key}", "kv/range"),
    ("POST /v1/registry/range", "kv/range"),
    ("PUT /v1/registry/keys/{key}", "kv/put"),
    ("DELETE /v1/registry/keys/{key}", "kv/deleterange"),
    ("POST /v1/registry/range/delete", "kv/deleterange"),
    ("POST /v1/registry/txn", "kv/txn"),
    ("POST /v1/registry/compact", "kv/compaction"),
    ("GET /v1/registry/watch", "watch"),
    ("POST /v1/registry/leases", "lease/grant"),
    ("GET /v1/registry/leader", "election/leader"),
    ("POST /v1/nodes/{node}/transfer-leader", "maintenance/transfer-leadership"),
]
SAME_WRITES = {
    "putRegistryKey": ("PUT /v1/registry/keys/{key}", "kv/put"),
    "deleteRegistryKey": ("DELETE /v1/registry/keys/{key}", "kv/deleterange"),
    "txn": ("POST /v1/registry/txn", "kv/txn"),
}
# The HTTP API has several operations for what is one in etcd's protocol.
ETCD_OPERATIONS = {
    "getRegistryKey": "readRegistryRange",
    "deleteRegistryKey": "deleteRegistryRange",
    "grantLease": "grantChosenLease",
    "watchRegistry": "watchRegistryRange",
    "waitForLeader": "holder",
}


def http_requests(node: Guarded, token: str) -> Iterator[tuple[str, Request]]:
    _, document = node.ask(Request("http", "GET", "/v1/openapi.json"), token)
    for template, methods in json.loads(document)["paths"].items():
        values = {**PARAMETERS, "name": KEY if "/registry/" in template else "x"}
        path = template.format_map({name: values.get(name, "x") for name in re.findall(r"{(\w+)}", template)})
        for method, operation in methods.items():
            names = {it["name"] for it in operation.get("parameters", []) if it["in"] == "query"}
            query = "&".join(f"{name}={KEY}" for name in sorted(names & {"key", "name", "prefix"})[:1])
            body = HTTP_BODIES.get(template, {}) if "requestBody" in operation else None
            yield f"{method.upper()} {template}", Request("http", method.upper(), f"{path}?{query}", body)


def etcd_requests() -> Iterator[tuple[str, Request]]:
    for name in re.findall(r'route\("[^"]+", &\["([^"]+)"', (DAEMON / "etcd/src/routes.rs").read_text()):
        body = ETCD_BODIES.get(name, {"key": b64(KEY), "name": b64(KEY), "ID": 4242, "lease": 0})
        if name in ("lock/lock", "election/campaign"):
            # With a lease that does not exist, it does not wait for an earlier holder.
            body = {"name": b64(KEY), "lease": 4242}
        yield name, Request("etcd", "POST", f"/v3/{name}", body)


def consul_requests() -> Iterator[tuple[str, Request]]:
    for template in re.findall(r'\.route\("([^"]+)"', (DAEMON / "http/src/consul.rs").read_text()):
        yield f"GET {template}", Request("consul", "GET", re.sub(r"{\w+}", "any", template))


def is_admitted(node: Guarded, request: Request, token: str) -> bool:
    connection = node.connect(request, token)
    try:
        response = connection.getresponse()
        if response.status in (401, 403):
            return False
        if response.status == 400:
            # That is etcd's answer to a request without a token.
            return b"user name is empty" not in response.read()
        # etcd refuses a watch or a renewal inside its stream.
        is_stream = request.path in ("/v3/watch", "/v3/lease/keepalive")
        return not (is_stream and re.search(rb'"canceled":true|"error"', response.readline()))
    finally:
        connection.close()


def decisions(node: Guarded) -> dict[tuple[str, str], dict[str, bool]]:
    revoked = node.text("token", "create", "revoked")
    node.run("token", "revoke", revoked.split("_")[1])
    callers = {"none": "", "revoked": revoked}
    callers |= {name: node.text("token", "create", name, *flags) for name, flags in TOKENS.items()}
    requests = [*http_requests(node, callers["full"]), *etcd_requests(), *consul_requests()]
    return {
        (request.listener, name): {caller: is_admitted(node, request, token) for caller, token in callers.items()}
        for name, request in requests
    }


def audit_differences(node: Guarded) -> Iterator[str]:
    """Makes the requests of `SAME_ACTIONS` with one token for each listener, and compares what is audited."""
    requests = dict([*http_requests(node, node.text("token", "create", "full")), *etcd_requests()])
    for kind in ("read", "write", "outside"):
        tokens = [node.text("token", "create", kind, *TOKENS[kind]) for _ in ("http", "etcd")]
        for pair in SAME_ACTIONS:
            for name, token in zip(pair, tokens, strict=True):
                is_admitted(node, requests[name], token)
        records = node.documents("audit")
        http, etcd = (
            {
                (it["action"], ETCD_OPERATIONS.get(it["subject"], it["subject"]), it["outcome"], it["error"])
                for it in records
                if it["actor"] == f"token {token.split('_')[1]}"
            }
            for token in tokens
        )
        if not http or http != etcd:
            yield f"the audit records of `{kind}` differ: only HTTP has {http - etcd}, and only etcd {etcd - http}"


def line_differences(node: Guarded) -> Iterator[str]:
    """Makes the same writes with one token on each listener, and compares their log lines."""
    token = node.text("token", "create", "deployer")
    requests = dict([*http_requests(node, token), *etcd_requests()])
    for operation, pair in SAME_WRITES.items():
        for name in pair:
            node.run("reg", "put", KEY, "1")
            node.ask(requests[name], token)
        lines = re.findall(rf"audit: done.*\b{operation} {KEY}.*deployer.*", node.log.read_text())
        if len(lines) != len(pair) or len(set(lines)) != 1:
            yield f"the log lines of `{operation}` differ: {lines}"


def missing_traces(node: Guarded) -> Iterator[str]:
    """Makes requests that are neither a key's write nor a 403 of the HTTP API, each with a token of its own."""
    for kind, request in [
        ("outside", Request("consul", "GET", "/v1/catalog/services")),
        ("outside", Request("http", "DELETE", "/v1/registry/leases/4242")),
        ("write", Request("http", "PUT", "/v1/services/db/instances/one", {"port": 5432})),
    ]:
        token = node.text("token", "create", kind, *TOKENS[kind])
        node.ask(request, token)
        if f'actor="token {token.split("_")[1]}"' not in node.log.read_text():
            yield f"{request.method} {request.path} leaves no trace of its token"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--update", action="store_true", help="rewrite the table")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as root, Guarded(options.binary.resolve(), Path(root) / "node") as node:
        node.open()
        decided = decisions(node)
    table = HEADER
    for (listener, name), callers in decided.items():
        admitted = " ".join(caller if is_in else "-".ljust(len(caller)) for caller, is_in in callers.items())
        table += f"{listener:7}{name:50}{admitted}".rstrip() + "\n"
    if options.update:
        TABLE.write_text(table)
    problems = list(difflib.unified_diff(TABLE.read_text().splitlines(), table.splitlines(), lineterm="", n=0))
    for http, etcd in SAME_ACTIONS:
        if decided["http", http] != decided["etcd", etcd]:
            problems.append(f"{http} and {etcd} differ: {decided['http', http]}, {decided['etcd', etcd]}")
    # A node records only so many refusals.
    with tempfile.TemporaryDirectory() as root, Guarded(options.binary.resolve(), Path(root) / "node") as node:
        node.open()
        problems.extend(missing_traces(node))
        problems.extend(audit_differences(node))
        problems.extend(line_differences(node))
    print(*problems, f"{len(decided)} operations", sep="\n")
    return int(bool(problems))


if __name__ == "__main__":
    sys.exit(main())
