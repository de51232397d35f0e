"""Schemathesis hooks for the rules of the API that an OpenAPI document cannot express."""

import importlib
import re
from typing import Any

# Only the suite's virtualenv has it, and the type checker does not.
schemathesis = importlib.import_module("schemathesis")

# Groups of query parameters of which a request may have at most one.
EXCLUSIVE = [
    ["key", "key_hex", "prefix", "prefix_hex"],
    ["name", "name_hex"],
    ["after", "after_hex"],
    ["token", "lease"],
    ["store", "app"],
    ["yes", "lossless"],
]

# The reasons for which a request that matches its schema may still get 400, by operation id.
INEXPRESSIBLE = {
    # Limits in bytes, and in milliseconds of a duration that has a unit.
    ".*": r"(key|name) must (be|have) 1 to [\d,]+ bytes|is not a (valid )?duration|must be between",
    # A fencing token of twenty digits may not fit in 64 bits.
    "(put|delete)RegistryKey.*": "`fence` must be",
    "witnessZone": "ttl must be|with a lag of",
    # Checksums, IPv6 addresses and points on a curve.
    "join|followZone|witnessZone|approveNodeKey": "incomplete or mistyped",
    "registerInstance": "not a valid `address`",
    "restoreBackup": "not a Quorate backup",
    "invite": "not an Ed25519 public key",
    "forgetNodeKey": "is not a node id",
    # Rules that depend on the node's state.
    "markAway|markBack|invite|removeNode|leave": "this node",
    "compactRegistry|.*RegistryRange": "does not exist yet",
    "distrustOwner|revoke.*|remove.*|leave.*|recoverCluster": "too short for a destructive|more digits",
    # Rules that relate items or fields. A definition must parse, except for IP addresses and numbers inside strings.
    "txn": "each key only once|at most 128|swap the branches|only the outermost",
    ".*RegistryRange": "name the keys to delete|a prefix or an end",
    "setRegistryLimits": "at least 1MiB",
    "changeSet.*": "both added and removed",
    "labelNode": "only one value for the label",
    "(apply|deploy)App": "^(?!the definition is not valid|the request body)",
    "(apply|deploy)App|followZone|registerInstance": (
        "valid (address|(memory|CPU) limit|readiness)|(unicast|loopback) address"
    ),
    "(apply|deploy)App|followZone": "is not a valid schedule",
}


def integers(value: Any) -> Any:
    """Writes `2.0` as `2`. JSON Schema calls both integers, but the node accepts only the latter."""
    if isinstance(value, dict):
        return {name: integers(item) for name, item in value.items()}
    if isinstance(value, list):
        return [integers(item) for item in value]
    return int(value) if isinstance(value, float) and value.is_integer() else value


def consistent(query: dict[str, Any], known: set[str]) -> dict[str, Any]:
    """Returns a query that has the parameters it needs, and none that exclude each other."""
    extra = {name for group in EXCLUSIVE for name in [name for name in group if name in query][1:]}
    query = {name: value for name, value in query.items() if name not in extra}
    for name in ["key", "name"]:
        if f"{name}_hex" in known and not query.get(name) and not query.get(f"{name}_hex"):
            query.pop(f"{name}_hex", None)
            query[name] = "known"
    if "token" in known and "lease" not in query:
        query.setdefault("token", 1)
    if "store" not in query:
        query.pop("into", None)
    return query


def before_call(_: Any, case: Any, _options: Any) -> None:
    """Makes a valid request consistent, and directs some reads at the objects that the suite has created."""
    if case.meta is None or not case.meta.generation.mode.is_positive:
        return
    query = consistent(case.query or {}, {parameter.name for parameter in case.operation.query})
    if query != (case.query or {}):
        case.query = query
    if isinstance(case.body, dict) and repr(integers(case.body)) != repr(case.body):
        case.body = integers(case.body)
    path = case.path_parameters or {}
    if case.operation.definition.raw["operationId"] in ("applyApp", "deployApp") and "name" in case.body:
        case.body = {**case.body, "name": path["name"]}
    for name in {"key", "name", "service"} & set(path):
        if case.method == "GET" and len(path[name]) % 2 == 1:
            case.path_parameters = {**path, name: "known"}
    # Random preconditions always fail, so only a few are sent.
    headers = {name: value for name, value in (case.headers or {}).items() if len(value) % 4 == 3 or name != "If-Match"}
    if len(headers) != len(case.headers or {}):
        case.headers = headers


def filter_failure(_: Any, failure: Any, case: Any, response: Any) -> bool:
    """Drops the rejections of valid requests that `INEXPRESSIBLE` lists."""
    if type(failure).__name__ != "RejectedPositiveData" or response.status_code != 400:
        return True
    operation, detail = case.operation.definition.raw["operationId"], response.json()["detail"]
    return not any(re.fullmatch(ids, operation) and re.search(why, detail) for ids, why in INEXPRESSIBLE.items())


schemathesis.hook(before_call)
schemathesis.hook(filter_failure)
