"""Sends the same random operations to etcd and to Quorate, and compares the answers, with their revisions.

OPERATIONS sets their number, and SEED the seed.
"""

import collections
import os
import random
import re

from servers import Case, EtcdError, b64

KEYS = ["a", "a/", "a/1", "a/2", "a0", "b", "b/1", "c", "\0", "\xff"]
FUTURE = 1 << 60
# Identities differ, and the time that is left of a lease.
IGNORED = {"cluster_id", "member_id", "raft_term"}


def comparable(document):
    if isinstance(document, list):
        return [comparable(it) for it in document]
    if not isinstance(document, dict):
        return document
    return {name: comparable(value) for name, value in document.items() if name not in IGNORED}


class Generator(random.Random):
    revision = 1

    def maybe(self, chance, **fields):
        return fields if self.random() < chance else {}

    def past(self):
        return self.choices([max(1, self.revision - int(self.expovariate(0.05))), FUTURE], [30, 1])[0]

    def lease(self):
        return self.randrange(1, 5)

    def key(self):
        return b64(self.choice(KEYS) if self.random() < 0.995 else "")

    def keys(self):
        return {"key": self.key()} | self.maybe(0.5, range_end=b64(self.choice([*KEYS, "\0", "\0"])))

    def range(self):
        request = self.keys() | self.maybe(0.3, revision=self.past()) | self.maybe(0.3, limit=self.randrange(-1, 4))
        # Without an order, etcd applies the limit before it sorts.
        request |= self.maybe(0.4, sort_order=self.randrange(1, 3), sort_target=self.randrange(5))
        for bound in ("min_mod", "max_mod", "min_create", "max_create"):
            request |= self.maybe(0.07, **{f"{bound}_revision": self.past()})
        for flag in ("keys_only", "count_only", "serializable"):
            request |= self.maybe(0.1, **{flag: True})
        return request

    def put(self):
        request = {"key": self.key()} | self.maybe(0.9, value=b64(self.choice("xyz")))
        request |= self.maybe(0.2, lease=self.lease()) | self.maybe(0.3, prev_kv=True)
        return request | self.maybe(0.1, ignore_value=True) | self.maybe(0.1, ignore_lease=True)

    def delete(self):
        return (self.keys() if self.random() < 0.3 else {"key": self.key()}) | self.maybe(0.5, prev_kv=True)

    def compare(self):
        target, field, operand = self.choice(
            [
                ("VERSION", "version", self.randrange(-1, 4)),
                ("CREATE", "create_revision", self.choice([0, self.past()])),
                ("MOD", "mod_revision", self.choice([0, self.past()])),
                ("VALUE", "value", b64(self.choice("xyz"))),
                ("LEASE", "lease", self.choice([0, self.lease()])),
            ]
        )
        return self.keys() | {"target": target, field: operand, "result": self.randrange(4)}

    def txn(self, depth=0):
        def op():
            kinds = {"range": self.range, "put": self.put, "delete_range": self.delete}
            kinds |= self.maybe(0.6 / (1 + 2 * depth), txn=lambda: self.txn(depth + 1))
            kind = self.choice(list(kinds))
            return {f"request_{kind}": kinds[kind]()}

        request = {"compare": [self.compare() for _ in range(self.randrange(3))]}
        return request | {side: [op() for _ in range(self.randrange(4))] for side in ("success", "failure")}

    def operation(self):
        kinds = [
            (25, "kv/range", self.range),
            (25, "kv/put", self.put),
            (6, "kv/deleterange", self.delete),
            (35, "kv/txn", self.txn),
            (0.5, "kv/compaction", lambda: {"revision": self.past()}),
            (3, "lease/grant", lambda: {"ID": self.lease(), "TTL": self.choice([86_400, 86_400, 1 << 40])}),
            (1, "lease/revoke", lambda: {"ID": self.lease()}),
            (1, "lease/timetolive", lambda: {"ID": self.lease(), "keys": True}),
            (0.5, "lease/leases", dict),
            (1, "watch", lambda: self.keys() | {"start_revision": min(self.past(), self.revision)}),
        ]
        _, path, request = self.choices(kinds, [weight for weight, *_ in kinds])[0]
        request = request()
        # etcd 3.5.16 panics if a transaction deletes a key, and then puts it with its value or lease kept.
        if "request_delete_range" in str(request) and re.search(r"'ignore_\w+': True", str(request)):
            return self.operation()
        return path, request


class Side:
    def __init__(self, server):
        self.gateway = server.gateway()
        self.last = 1

    def call(self, path, request):
        try:
            response = self.gateway.call(path, **request)
        except EtcdError as error:
            return {"error": list(error.args)}
        self.last = int(response["header"]["revision"])
        if path == "lease/timetolive":
            response.update(TTL=int(response["TTL"]) > 0, keys=sorted(response.get("keys", [])))
        if path == "lease/leases":
            response["leases"] = sorted(it["ID"] for it in response.get("leases", []))
        return response

    def replay(self, request, marker):
        """Returns the events up to the put of `marker`, or why the watch ended."""
        events = []
        for response in self.gateway.stream("watch", {"create_request": request}):
            if response.get("canceled"):
                return {name: response[name] for name in ("compact_revision", "cancel_reason") if name in response}
            events += response.get("events", [])
            if events and int(events[-1]["kv"]["mod_revision"]) == marker:
                return events
        raise AssertionError("the watch ended")


class Differential(Case):
    def setUp(self):
        super().setUp()
        self.sides = [Side(self.servers.etcd()), Side(*self.servers.members(1))]
        self.generator = Generator(int(os.environ.get("SEED", "1")))

    def same(self, answers, context):
        expected, actual = map(comparable, answers)
        self.assertEqual(actual, expected, context)

    def call(self, path, request):
        answers = [side.call(path, request) for side in self.sides]
        self.generator.revision = self.sides[0].last
        self.same(answers, (path, request))
        return answers[0]

    def test_random_operations(self):
        seen = collections.Counter()
        for _ in range(int(os.environ.get("OPERATIONS", "3000"))):
            path, request = self.generator.operation()
            if path == "watch":
                self.call("kv/put", {"key": request["key"] or b64("\0")})
                self.same([side.replay(request, self.generator.revision) for side in self.sides], request)
            else:
                seen[self.call(path, request).get("error", ["", "ok"])[1]] += 1
        print(dict(seen))
        self.assertGreater(seen["ok"], seen.total() / 2)
        self.assertGreater(len(seen), 8, "few kinds of error were compared")
