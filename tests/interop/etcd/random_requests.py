"""Random requests for etcd's JSON gateway, and other spellings of them."""

import base64
import random
import re
from typing import Any

from servers import b64

Json = dict[str, Any]

KEYS = [
    b"a",
    b"a/",
    b"a/1",
    b"a/2",
    b"a/2/x",
    b"a0",
    b"b",
    b"b/1",
    b"b/2",
    b"c",
    b"\0",
    b"\xff",
    b"\xff\xff",
    b".",
    b"/",
    b"a\0",
]
VALUES = [b"", b"x", b"y", b"z", b"xx", b"\0\xff"]
USERS = ["ann", "bob", "cy"]
ROLES = ["r1", "r2", "r3"]
FUTURE = 1 << 60
ENUMS = {
    "sort_order": ["NONE", "ASCEND", "DESCEND"],
    "sort_target": ["KEY", "VERSION", "CREATE", "MOD", "VALUE"],
    "result": ["EQUAL", "GREATER", "LESS", "NOT_EQUAL"],
    "target": ["VERSION", "CREATE", "MOD", "VALUE", "LEASE"],
}


class Generator(random.Random):
    revision = 1
    compacted = 0

    def maybe(self, chance: float, **fields: Any) -> Json:
        return fields if self.random() < chance else {}

    def past(self) -> int:
        recent = max(1, self.revision - int(self.expovariate(0.08)))
        return self.choices(
            [recent, self.revision, max(1, self.compacted), max(1, self.compacted - 1), FUTURE, -1], [30, 5, 3, 2, 1, 1]
        )[0]

    def lease(self) -> int:
        return self.randrange(1, 6)

    def key(self) -> str:
        return b64(self.choice(KEYS) if self.random() < 0.995 else b"")

    def keys(self) -> Json:
        key = self.key()
        prefix_end = base64.b64decode(key).rstrip(b"\xff")
        prefix_end = prefix_end[:-1] + bytes([prefix_end[-1] + 1]) if prefix_end else b"\0"
        return {"key": key} | self.maybe(0.55, range_end=b64(self.choice([self.choice(KEYS), prefix_end, b"\0"])))

    def range(self) -> Json:
        request = self.keys() | self.maybe(0.3, revision=self.past()) | self.maybe(0.35, limit=self.randrange(-1, 5))
        request |= self.maybe(0.4, sort_order=self.randrange(3)) | self.maybe(0.4, sort_target=self.randrange(5))
        for bound in ("min_mod", "max_mod", "min_create", "max_create"):
            request |= self.maybe(0.07, **{f"{bound}_revision": self.past()})
        for flag in ("keys_only", "count_only", "serializable"):
            request |= self.maybe(0.12, **{flag: True})
        return request

    def put(self) -> Json:
        request = (
            {"key": self.key()}
            | self.maybe(0.9, value=b64(self.choice(VALUES)))
            | self.maybe(0.2, lease=self.lease())
            | self.maybe(0.3, prev_kv=True)
        )
        if self.random() < 0.08:
            request = {name: it for name, it in request.items() if name != "value" or self.random() < 0.1} | {
                "ignore_value": True
            }
        return request | self.maybe(0.08, ignore_lease=True)

    def delete(self) -> Json:
        return (self.keys() if self.random() < 0.3 else {"key": self.key()}) | self.maybe(0.5, prev_kv=True)

    def compare(self) -> Json:
        target = self.randrange(5)
        operands = [
            {"version": self.randrange(-1, 4)},
            {"create_revision": self.choice([0, self.past()])},
            {"mod_revision": self.choice([0, self.past()])},
            {"value": b64(self.choice(VALUES))},
            {"lease": self.choice([0, self.lease()])},
        ]
        operand = self.choices([operands[target], {}, self.choice(operands)], [30, 1, 1])[0]
        return (
            (self.keys() if self.random() < 0.3 else {"key": self.key()})
            | {"target": target, "result": self.randrange(4)}
            | operand
        )

    def txn(self, depth: int = 0) -> Json:
        def op() -> Json:
            kinds = {"range": self.range, "put": self.put, "delete_range": self.delete} | self.maybe(
                0.7 / (1 + 2 * depth), txn=lambda: self.txn(depth + 1)
            )
            kind = self.choice(list(kinds))
            return {f"request_{kind}": kinds[kind]()}

        return {"compare": [self.compare() for _ in range(self.randrange(3))]} | {
            side: [op() for _ in range(self.randrange(4))] for side in ("success", "failure")
        }

    def watch(self) -> Json:
        request = (
            self.keys()
            | self.maybe(0.6, start_revision=min(self.past(), self.revision + 1))
            | self.maybe(0.5, prev_kv=True)
        )
        return (
            request
            | self.maybe(0.15, filters=[self.randrange(2)])
            | self.maybe(0.1, watch_id=7)
            | self.maybe(0.1, fragment=True)
        )

    def permission(self) -> Json:
        return self.choice([self.keys, self.keys, lambda: {"key": "AA==", "range_end": "AA=="}])()

    def operation(self, has_users: bool) -> tuple[str, Json, str | None]:
        """Returns a path, a request, and the user who sends it."""

        def user() -> str:
            return self.choice(USERS)

        def role() -> str:
            return self.choice(ROLES)

        kinds = [
            (22, "kv/range", self.range),
            (24, "kv/put", self.put),
            (5, "kv/deleterange", self.delete),
            (30, "kv/txn", self.txn),
            (0.7, "kv/compaction", lambda: {"revision": self.past()} | self.maybe(0.5, physical=True)),
            (
                3,
                "lease/grant",
                lambda: {"ID": self.lease(), "TTL": self.choice([86_400] * 8 + [9_000_000_000, 9_000_000_001])},
            ),
            (1, "lease/revoke", lambda: {"ID": self.lease()}),
            (1, "lease/keepalive", lambda: {"ID": self.lease()}),
            (1.5, "lease/timetolive", lambda: {"ID": self.lease()} | self.maybe(0.7, keys=True)),
            (0.5, "lease/leases", dict),
            (2, "watch", self.watch),
            (1, "election", lambda: {"name": b64(b"e"), "lease": self.lease(), "value": b64(self.choice(VALUES))}),
        ]
        if has_users:
            kinds += [
                (
                    2,
                    "auth/role/grant",
                    lambda: {"name": role(), "perm": self.permission() | {"permType": self.randrange(3)}},
                ),
                (1.5, "auth/role/revoke", lambda: {"role": role()} | self.permission()),
                (0.6, "auth/role/add", lambda: {"name": role()}),
                (0.15, "auth/role/delete", lambda: {"role": role()}),
                (0.6, "auth/role/get", lambda: {"role": self.choice([*ROLES, "root"])}),
                (0.6, "auth/user/add", lambda: {"name": user(), "password": "pw"}),
                (0.1, "auth/user/delete", lambda: {"name": self.choice([*USERS, "root"])}),
                (1.5, "auth/user/grant", lambda: {"user": user(), "role": role()}),
                (0.4, "auth/user/revoke", lambda: {"name": user(), "role": role()}),
                (0.2, "auth/user/changepw", lambda: {"name": user(), "password": "pw"}),
                (0.5, "auth/user/get", lambda: {"name": user()}),
                (0.2, "auth/user/list", dict),
                (0.2, "auth/role/list", dict),
                (0.2, "auth/status", dict),
                (0.1, "auth/enable", dict),
                (0.3, "auth/authenticate", lambda: {"name": user(), "password": self.choice(["pw", "wrong", ""])}),
            ]
        _, path, draw = self.choices(kinds, [weight for weight, *_ in kinds])[0]
        request = draw()
        # etcd panics if a transaction deletes a key, and then puts it with its value or lease kept.
        if "request_delete_range" in str(request) and "ignore_" in str(request):
            return self.operation(has_users)
        weights = [12, 1, 1, 1, 0.3] if path.startswith("auth/") else [4, 3, 3, 3, 0.3]
        return path, request, self.choices(["root", *USERS, None], weights)[0] if has_users else None


def respell(document: Any, chance: random.Random) -> Any:
    """Returns a request in other spellings."""
    if isinstance(document, list):
        return [respell(it, chance) for it in document]
    if not isinstance(document, dict):
        return document
    result = {}
    for name, value in document.items():
        if name in ENUMS and chance.random() < 0.5:
            value = ENUMS[name][value]
        elif type(value) is int and name not in ENUMS and chance.random() < 0.5:
            value = str(value)
        elif name in ("key", "value", "range_end") and chance.random() < 0.02:
            value = chance.choice([value.rstrip("="), value.replace("/", "_").replace("+", "-"), value + "\n"])
        elif type(value) is bool and chance.random() < 0.03:
            value = chance.choice([None, "true", 1])
        elif name == "limit" and chance.random() < 0.1:
            value = chance.choice([float(value), f"{value}.0", f"{value}e0", value + 0.5, None, ""])
        if chance.random() < 0.4:
            name = re.sub("_(.)", lambda it: it[1].upper(), name)
        result[name] = respell(value, chance)
    return result | ({"no_such_field": 1} if chance.random() < 0.02 else {})
