"""The limits that users meet, and the constants in the source that declare them."""

import ast
import operator
import re
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

APPS = "core/apps/src"
CLUSTER = "core/cluster/src"
STORE = "core/store/src"
DAEMON = "runtime-tokio/daemon"
PROGRAMS = "runtime-tokio/daemon/apps/programs/src"
EVENTS = "runtime-tokio/daemon/apps/host/src/events"
LEVEL_1 = f"{CLUSTER}/registry/level.rs"
LEVEL_3 = f"{CLUSTER}/registry/level/v3.rs"

# A row has a description and a `FILE:CONSTANT` for each column. The constant's name gives its unit.
Row = tuple[str, ...]


def same(description: str, constant: str) -> Row:
    return description, constant, constant


def raised(description: str, name: str) -> Row:
    return description, f"{LEVEL_1}:{name}", f"{LEVEL_3}:{name}"


LIMITS: dict[str, list[Row]] = {
    "Stores": [
        ("stores in a mesh", "runtime-tokio/src/node/stores/declared.rs:MAX_STORES"),
        ("a store's name", "core/node/src/secondary/declaration.rs:MAX_NAME_BYTES"),
        ("a key, or a member of a set", f"{STORE}/entry/limits.rs:MAX_KEY_BYTES"),
        ("an entry; a larger value becomes a blob", f"{STORE}/entry/limits.rs:MAX_BODY_BYTES"),
        ("changes in one entry, such as a batch", f"{STORE}/entry/limits.rs:MAX_OPS"),
        ("a blob", f"{STORE}/reference.rs:MAX_CONTENT_BYTES"),
        ("watches of a store, per node", f"{STORE}/watch.rs:MAX_WATCHES"),
        ("how far an author's clock may be ahead", f"{STORE}/hlc.rs:MAX_DRIFT_MS"),
        ("rotations of a node's key", f"{STORE}/identity/keys.rs:MAX_ROTATIONS"),
        ("a proof", "core/proof/src/proof.rs:MAX_PROOF_BYTES"),
        ("signatures in a proof", "core/proof/src/root.rs:MAX_SIGNATURES"),
    ],
    "Cluster and registry": [
        same("members", f"{CLUSTER}/log.rs:MAX_MEMBERS"),
        ("a request", f"{CLUSTER}/cluster.rs:MAX_REQUEST_BYTES", f"{CLUSTER}/cluster.rs:MAX_LEVEL_3_REQUEST_BYTES"),
        raised("a key", "MAX_KEY_BYTES"),
        raised("a value", "MAX_VALUE_BYTES"),
        raised("keys", "MAX_KEYS"),
        ("all keys and values", f"{LEVEL_1}:MAX_BYTES", ""),
        ("changes in the history", f"{CLUSTER}/registry.rs:MAX_HISTORY", ""),
        ("the size of the history", f"{CLUSTER}/registry.rs:MAX_HISTORY_BYTES", ""),
        same("a transaction's conditions, and the steps in each branch", f"{LEVEL_1}:MAX_OPS"),
        raised("leases", "MAX_LEASES"),
        same("the shortest TTL", f"{LEVEL_1}:MIN_TTL_MS"),
        raised("the longest TTL", "MAX_TTL_MS"),
        ("keys and locks on one lease", f"{LEVEL_1}:MAX_PER_LEASE", f"{LEVEL_3}:MAX_KEYS"),
        same("locks and elections", f"{LEVEL_1}:MAX_NAMES"),
        same("candidates for one lock", f"{LEVEL_1}:MAX_CANDIDATES"),
        same("watches of a prefix, per node", f"{CLUSTER}/cluster.rs:MAX_WATCHES"),
    ],
    "Applications": [
        ("a name", f"{APPS}/values.rs:MAX_NAME_BYTES"),
        ("instances of a pool or ring", f"{APPS}/definition.rs:MAX_COUNT"),
        ("partitions of a ring", f"{APPS}/definition.rs:MAX_PARTITIONS"),
        ("databases", f"{APPS}/definition.rs:MAX_DATABASES"),
        ("volumes", f"{APPS}/definition/volumes.rs:MAX_VOLUMES"),
        ("replicated directories", f"{APPS}/definition/files.rs:MAX_DIRECTORIES"),
        ("services", f"{APPS}/definition.rs:MAX_SERVICES"),
        ("virtual IPs", f"{APPS}/definition/address.rs:MAX_ADDRESSES"),
        ("named health checks", f"{APPS}/service/checks.rs:MAX_CHECKS"),
        ("zones", f"{APPS}/zone.rs:MAX_ZONES"),
        ("arguments", f"{APPS}/definition.rs:MAX_WORDS"),
        ("environment variables, less one for every two arguments", f"{APPS}/program/backend.rs:MAX_VARIABLES"),
        ("their total size", f"{APPS}/definition.rs:MAX_WORDS_BYTES"),
        ("labels, nodes or applications in one list", f"{APPS}/definition.rs:MAX_LISTED"),
        ("the sum of `place.weights`", f"{APPS}/definition.rs:MAX_TOTAL_WEIGHT"),
        ("`ttl`", f"{APPS}/definition.rs:TTL_MS"),
        ("`start_within`, and `stop_within`", f"{APPS}/definition.rs:MAX_LIMIT_MS"),
        ("`max_lag`", f"{APPS}/program/validation.rs:MAX_LAG_MS"),
        ("the shortest `update.observe`", f"{APPS}/definition/strategy.rs:MIN_OBSERVE_MS"),
        ("the longest `update.observe`, and `update.within`", f"{APPS}/definition/strategy.rs:MAX_TRIAL_MS"),
        ("services in a stack", f"{APPS}/stack.rs:MAX_SERVICES"),
        ("containers in a stack", f"{APPS}/stack/health.rs:MAX_CONTAINERS"),
        ("ports that a stack publishes", f"{APPS}/stack.rs:MAX_PORTS"),
        ("the size of an artifact", f"{PROGRAMS}/artifact.rs:MAX_BYTES"),
        ("files in an artifact", f"{PROGRAMS}/artifact.rs:MAX_ENTRIES"),
    ],
    "Events": [
        ("a subject", f"{APPS}/event.rs:MAX_SUBJECT_BYTES"),
        ("an event", f"{APPS}/event.rs:MAX_VALUE_BYTES"),
        ("events that a node can replay", f"{APPS}/event.rs:MAX_RECENT"),
        ("their total size", f"{APPS}/event.rs:MAX_RECENT_BYTES"),
        ("subscribers per node", f"{EVENTS}.rs:MAX_LISTENERS"),
        ("patterns per node; with more, it receives all events", f"{APPS}/event/stream.rs:MAX_SUBJECTS"),
        ("publishing nodes that a node follows, and subscribing ones", f"{EVENTS}.rs:MAX_NODES"),
    ],
    "Listeners": [
        (
            "connections to the HTTP API or the etcd listener",
            f"{DAEMON}/control/src/access/connections.rs:MAX_CONNECTIONS",
        ),
        ("the headers of a request to the HTTP API", f"{DAEMON}/http/src/listener.rs:MAX_HEADERS_BYTES"),
        ("the body of a request to `/v1/call`", f"{DAEMON}/http/src/gateway.rs:MAX_BODY_BYTES"),
        ("watches of etcd clients, per node", f"{CLUSTER}/registry/kv/watches.rs:MAX_WATCHES"),
    ],
    "Mirrors and rollouts": [
        ("mirrors that a node uses", "core/mirror/src/client.rs:MAX_MIRRORS"),
        ("stores on a mirror", "core/mirror/src/accounting.rs:MAX_STORES"),
        ("stores that one owner leases", "core/mirror/src/accounting.rs:MAX_LEASES"),
        ("nodes that a mirror trusts", "core/mirror/src/accounting.rs:MAX_TRUSTED"),
        ("blobs of a mirrored store", "core/mirror/src/inventory.rs:MAX_ITEMS"),
        ("Nostr relays", "runtime-tokio/src/rollout/relay/mod.rs:MAX_RELAYS"),
    ],
}

OPERATORS: dict[type[ast.operator], Callable[[int, int], int]] = {
    ast.Add: operator.add,
    ast.Sub: operator.sub,
    ast.Mult: operator.mul,
    ast.LShift: operator.lshift,
}
SIZES = [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")]
DURATIONS = [(3_600_000, "h"), (60_000, "min"), (1_000, "s")]
YEAR_MS = 365 * 24 * 3_600_000


def evaluate(expression: ast.expr) -> int:
    """Evaluates the integer arithmetic that Rust and Python write in the same way."""
    if isinstance(expression, ast.BinOp):
        return OPERATORS[type(expression.op)](evaluate(expression.left), evaluate(expression.right))
    return int(ast.literal_eval(expression))


def with_unit(name: str, value: int) -> str:
    if name.endswith("_BYTES"):
        sizes = (f"{value / size:g} {unit}" for size, unit in SIZES if value >= size and 2 * value % size == 0)
        return next(sizes, f"{value:,} bytes")
    if name.endswith("_MS"):
        if value > YEAR_MS:
            return f"{value // YEAR_MS} years"
        return next((f"{value // size} {unit}" for size, unit in DURATIONS if value % size == 0), f"{value} ms")
    return f"{value:,}"


def limit(root: Path, constant: str) -> str:
    """Returns a constant's value with its unit. A pair is a range."""
    if not constant:
        return "configurable"
    file, _, name = constant.partition(":")
    source = (root / file).read_text() if (root / file).exists() else ""
    if not (declared := re.search(rf"\bconst {name}: [^=]+=\s*([^;]+);", source)):
        sys.exit(f"{Path(__file__).name} names a constant that does not exist: {constant}")
    expression = ast.parse(declared[1], mode="eval").body
    values = expression.elts if isinstance(expression, ast.Tuple) else [expression]
    return " to ".join(with_unit(name, evaluate(value)) for value in values)


def limit_rows(root: Path) -> Iterator[tuple[str, list[str], list[list[str]]]]:
    """Yields each table's title, header and rows."""
    for title, rows in LIMITS.items():
        header = ["limit"] if len(rows[0]) == 2 else ["feature levels 1 and 2", "feature levels 3 and 4"]
        yield title, ["subject", *header], [[row[0], *(limit(root, it) for it in row[1:])] for row in rows]
