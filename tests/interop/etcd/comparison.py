"""Sends the same requests to etcd and to Quorate, and sorts the differences between their answers into kinds.

A change to users takes a revision in Quorate and none in etcd, so a table maps each of etcd's revisions to Quorate's.
Ids, terms, tokens and the time that is left of a lease are not compared. If a write has different results, the two
states are made equal again.
"""

import base64
import http.client
import json
import random
import re
from collections import Counter
from collections.abc import Callable, Iterator
from http.client import HTTPConnection, HTTPResponse
from typing import Any

from quorate_harness import TIMEOUT_S
from random_requests import FUTURE, ROLES, USERS, Generator, Json, respell
from servers import b64

FIRST_LOGIN = "unknown.1"
REVISIONS = {
    "revision",
    "create_revision",
    "mod_revision",
    "compact_revision",
    "start_revision",
    "rev",
    "min_mod_revision",
    "max_mod_revision",
    "min_create_revision",
    "max_create_revision",
}
IGNORED = {"cluster_id", "member_id", "raft_term", "token", "authRevision"}


class Crashed(Exception):
    """A server has stopped answering."""


class Client:
    def __init__(self, port: int) -> None:
        self.port = port
        self.tokens: dict[str, str] = {}
        self.connection = self.connect()

    def connect(self) -> HTTPConnection:
        return HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT_S)

    def send(self, connection: HTTPConnection, path: str, request: Json, user: str | None) -> HTTPResponse:
        token = user and self.tokens.get(user, FIRST_LOGIN)
        connection.request(
            "POST", f"/v3/{path}", json.dumps(request).encode(), {"Authorization": token} if token else {}
        )
        return connection.getresponse()

    def call(self, path: str, request: Json, user: str | None = None) -> Json:
        """Logs in again if the token is no longer valid, as clients do."""
        for may_log_in in (True, False):
            try:
                response = self.send(self.connection, path, request, user)
                answer = parse(response.status, response.read())
            except (OSError, http.client.HTTPException) as error:
                self.connection.close()
                return {"error": f"no answer ({type(error).__name__})"}
            if not (
                user
                and may_log_in
                and re.search("invalid auth token|revision of auth store is old", answer.get("error", ""))
            ):
                return answer
            login = self.call("auth/authenticate", {"name": user, "password": "pw"})
            if "token" not in login:
                return login
            self.tokens[user] = login["token"]
        raise AssertionError("the second attempt returns")

    def watch(self, request: Json, user: str | None) -> tuple[Json, HTTPResponse]:
        """Returns the first message of a watch, and the response from which the others can be read."""
        self.call("kv/range", {"key": "AA=="}, user)
        connection = self.connect()
        response = self.send(connection, "watch", {"create_request": request}, user)
        # The socket then closes with the response.
        if connection.sock:
            connection.sock.close()
        return next_message(response), response


def parse(status: int, body: bytes) -> Json:
    try:
        answer = json.loads(body)
    except ValueError:
        return {"error": f"HTTP {status}, no JSON"}
    # The form of an error depends on the version of the gateway with which etcd was built.
    error = answer["error"] if isinstance(answer.get("error"), dict) else answer
    if "message" in error:
        return {"error": f"HTTP {status}, {error.get('grpc_code', error.get('code'))}, {error['message']}"}
    return answer.get("result", answer)


def next_message(response: HTTPResponse) -> Json:
    try:
        return parse(response.status, response.readline())
    except (OSError, http.client.HTTPException):
        return {"error": "silence"}


def convert(document: Any, revision: Callable[[Any], int]) -> Any:
    """Returns a copy without the fields that are not compared, and with each revision converted."""
    if isinstance(document, list):
        return [convert(it, revision) for it in document]
    if not isinstance(document, dict):
        return document
    return {
        name: revision(value) if name in REVISIONS else convert(value, revision)
        for name, value in document.items()
        if name not in IGNORED
    }


def first_difference(expected: Any, actual: Any, at: str = "") -> str | None:
    if isinstance(expected, dict) and isinstance(actual, dict):
        found = (
            first_difference(expected.get(name), actual.get(name), f"{at}.{name}")
            for name in sorted({*expected, *actual}, key=lambda it: (it == "header", it))
        )
        return next(filter(None, found), None)
    if isinstance(expected, list) and isinstance(actual, list) and len(expected) == len(actual):
        return next(filter(None, (first_difference(*pair, at) for pair in zip(expected, actual))), None)
    return (
        None
        if expected == actual
        else re.sub(r"(\.responses\.response_txn)+", "", at)
        + (" (absent in etcd)" if expected is None else " (absent in Quorate)" if actual is None else "")
    )


def objects(document: Any) -> Iterator[Json]:
    """Yields all objects in a request, with their fields' names in snake case."""
    if isinstance(document, dict):
        yield {re.sub("[A-Z]", lambda it: "_" + it[0].lower(), name): value for name, value in document.items()}
    for part in document.values() if isinstance(document, dict) else document if isinstance(document, list) else []:
        yield from objects(part)


def is_denial(error: str) -> bool:
    return bool(re.search("permission denied|user name is empty|authentication failed|invalid auth token", error))


def is_inverted(request: Json) -> bool:
    key, end = (base64.b64decode(request.get(name, "")) for name in ("key", "range_end"))
    return end not in (b"", b"\0") and end <= key


def is_leased_put(operation: Json) -> bool:
    return bool((operation.get("request_put") or {}).get("lease"))


class Trial:
    def __init__(self, etcd: Client, quorate: Client, seed: int, mode: str) -> None:
        """`mode` is `kv`, `auth` for users whose rights change, or `json` for other spellings."""
        self.etcd = etcd
        self.quorate = quorate
        self.seed = seed
        self.mode = mode
        self.counts: Counter[str] = Counter()
        # The count and the shortest example of each kind of difference.
        self.kinds: dict[str, tuple[int, str]] = {}
        self.generator = Generator(seed)
        self.root: str | None = None
        # Each with the number of requests for which it stays open.
        self.watches: list[tuple[Json, HTTPResponse, HTTPResponse, int]] = []
        self.latest = 1
        self.table = {1: 1}

    def forward(self, revision: int) -> int:
        """Converts one of etcd's revisions, in a request, to Quorate's."""
        return self.table.get(revision, self.latest + 1 if revision == self.generator.revision + 1 else revision)

    def backward(self, revision: int | str) -> int:
        """Converts one of Quorate's revisions, in an answer, to the latest of etcd's that is not after it."""
        revision = int(revision)
        known = self.generator.revision
        while known > 1 and self.table.get(known, FUTURE) > revision:
            known -= 1
        return known if 0 < revision <= self.latest else revision

    def note(self, path: str, request: Json, user: str | None, expected: Json, actual: Json) -> bool:
        """Compares two answers, and returns whether they are equal."""
        self.counts[path] += 1
        self.counts["(refused by etcd)"] += "error" in expected
        expected, actual = convert(expected, int), convert(actual, self.backward)
        if expected == actual:
            return True
        kind = self.classify(path, request, expected, actual)
        if kind is None:
            return True
        example = f"seed {self.seed}, mode {self.mode}, as {user}: {json.dumps(request)}"
        example += f"\n  etcd    {json.dumps(expected)}\n  Quorate {json.dumps(actual)}"
        count, shortest = self.kinds.get(kind, (0, example))
        self.kinds[kind] = (count + 1, min(shortest, example, key=len))
        return False

    def classify(self, path: str, request: Json, expected: Json, actual: Json) -> str | None:
        """Names the kind of a difference."""
        theirs, ours = (
            re.sub(r"^HTTP 400, 3, (?!etcdserver|quorate).*", "cannot decode", it.get("error", ""))
            for it in (expected, actual)
        )
        parts, at = list(objects(request)), first_difference(expected, actual)
        if theirs == ours == "cannot decode":
            return None
        if theirs == "cannot decode" and any(str(value).endswith("\n") for it in parts for value in it.values()):
            return "json: Quorate accepts a line break in base64"
        if theirs == "cannot decode" and path == "kv/compaction":
            return "json: Quorate does not check the type of `physical`"
        if theirs and theirs[8:] == ours[8:]:
            return f"any: the same error has {theirs[:8]} in etcd, and {ours[:8]} in Quorate"
        if theirs.startswith("HTTP 500, 2") and theirs[11:] == ours[11:]:
            return "lock, election: the same error has the code Unknown in etcd, and its own code in Quorate"
        if theirs and ours and is_denial(theirs + ours):
            return "any: both refuse, one for its sender and the other for something else"
        if (
            "permission denied" in theirs + expected.get("cancel_reason", "")
            and path.startswith(("kv/", "watch"))
            and any(map(is_inverted, parts))
        ):
            return "kv, watch: etcd denies a range that ends before it begins, and Quorate takes it as empty"
        if "compacted" in theirs + expected.get("cancel_reason", "") and any(
            str(it.get(name)) == "-1" for it in parts for name in ("revision", "start_revision")
        ):
            return "txn, watch: etcd takes the revision -1 as compacted"
        if (
            self.root
            and ("permission denied" in ours + actual.get("cancel_reason", "") or path == "auth/role/get")
            and self.etcd_has_duplicates()
        ):
            return "auth: etcd keeps an old entry for a range that is granted again, and Quorate replaces it"
        if is_denial(ours) and path == "kv/txn" and not any("key" in it for it in parts):
            return "kv/txn: Quorate needs a login for a transaction without keys"
        if path == "kv/txn" and is_denial(ours) and not theirs and any("request_txn" in it for it in parts):
            return "kv/txn: etcd does not check the rights for a nested transaction"
        if path == "kv/txn" and "permission denied" in ours and not theirs and any(map(is_leased_put, parts)):
            return "kv/txn: etcd does not check the rights for the keys of a put's lease"
        is_denied_watch = "permission denied" in actual.get("cancel_reason", "") and not expected.get("canceled")
        if is_denied_watch and request.get("range_end") == "AA==":
            return "watch: etcd checks only the first key of a range without an end"
        if theirs or ours:
            return f"{path}: etcd: {theirs or 'succeeds'} | Quorate: {ours or 'succeeds'}"
        sorts = [it for it in parts if it.get("sort_target") not in (None, 0, "KEY")]
        if ".kvs" in at and any(it.get("limit") and it.get("sort_order") in (None, 0, "NONE") for it in sorts):
            return "range: with a sort target but no order, etcd applies the limit before it sorts"
        if ".kvs" in at and sorts and any(int(it.get("count", 0)) > 12 for it in objects(expected)):
            return "range: among more than 12 keys, etcd's sort is not stable"
        if path == "auth/role/get" and sorted(map(str, expected.get("perm", []))) == sorted(
            map(str, actual.get("perm", []))
        ):
            return "auth/role/get: ranges with the same start have another order"
        return f"{path}: {at}"

    def etcd_has_duplicates(self) -> bool:
        ranges = [
            (role, it.get("key"), it.get("range_end"))
            for role in ROLES
            for it in self.etcd.call("auth/role/get", {"role": role}, self.root).get("perm", [])
        ]
        return len(ranges) != len(set(ranges))

    def follow(self) -> bool:
        """Learns the latest revision of each side. Returns whether the keys and the leases are equal."""
        answers = [
            side.call("kv/range", {"key": "AA==", "range_end": "AA=="}, self.root) for side in (self.etcd, self.quorate)
        ]
        if any("error" in it for it in answers):
            raise Crashed
        theirs, self.latest = (int(it["header"]["revision"]) for it in answers)
        self.table.setdefault(theirs, self.latest)
        self.generator.revision = theirs
        return convert(answers[0], int) == convert(answers[1], self.backward)

    def drop_watches(self) -> None:
        while self.watches:
            for response in self.watches.pop()[1:3]:
                response.close()

    def reset(self) -> None:
        """Makes the states equal after a write with different results."""
        self.counts["(resets)"] += 1
        self.drop_watches()
        for side in (self.etcd, self.quorate):
            for lease in range(1, 6):
                side.call("lease/revoke", {"ID": lease}, self.root)
            side.call("kv/deleterange", {"key": "AA==", "range_end": "AA=="}, self.root)
            revision = side.call("kv/put", {"key": b64(b"a")}, self.root)["header"]["revision"]
            side.call("kv/compaction", {"revision": revision, "physical": True}, self.root)
        self.follow()
        self.generator.compacted = self.generator.revision
        self.table = {old: min(old, self.latest - 1) for old in range(1, self.generator.revision)} | {
            self.generator.revision: self.latest
        }

    def call(self, path: str, request: Json, user: str | None) -> list[Json]:
        requests = [request, convert(request, self.forward)]
        if self.mode == "json":
            salt = self.generator.random()
            requests = [respell(it, random.Random(salt)) for it in requests]
        answers = [side.call(path, it, user) for side, it in zip((self.etcd, self.quorate), requests)]
        if any("no answer" in it.get("error", "") for it in answers):
            raise Crashed(path, requests[0])
        for answer in answers:
            if path == "lease/timetolive" and "header" in answer:
                answer.update(TTL=int(answer.get("TTL", 0)) > 0, keys=sorted(answer.get("keys", [])))
            if path == "lease/leases" and "header" in answer:
                answer["leases"] = sorted(it["ID"] for it in answer.get("leases", []))
        is_write = path not in ("kv/range", "lease/timetolive", "lease/leases")
        is_level = self.follow() if is_write else True
        is_equal = self.note(path, requests[0], user, *answers)
        has_run = ["error" not in it for it in answers]
        if path == "kv/compaction" and all(has_run):
            self.generator.compacted = request["revision"]
        if has_run[0] != has_run[1] and re.search("auth/.*/(add|delete|grant|revoke|changepw)", path):
            (self.etcd, self.quorate)[has_run[0]].call(path, request, self.root)
            self.follow()
        elif not is_level or has_run[0] != has_run[1] and path in ("kv/compaction", "lease/grant", "lease/revoke"):
            if is_equal:
                self.note(f"state after {path}", requests[0], user, {"keys": "etcd's"}, {"keys": "others"})
            self.reset()
        return answers

    def open_watch(self, request: Json, user: str | None) -> None:
        (first, theirs), (second, ours) = (
            self.etcd.watch(request, user),
            self.quorate.watch(convert(request, self.forward), user),
        )
        if self.note("watch", request, user, first, second) and first.get("created") and not first.get("canceled"):
            # Quorate ends the watches of a user who loses a right, so only root's stay open.
            self.watches.append((request, theirs, ours, self.generator.randrange(30) if user == self.root else 0))
        else:
            theirs.close()
            ours.close()

    def close_watch(self, request: Json, theirs: HTTPResponse, ours: HTTPResponse) -> None:
        """Puts and deletes a watched key, and compares all events up to there."""
        key = request["key"] or "AA=="
        self.call_plainly("kv/put", {"key": key})
        first = self.generator.revision
        self.call_plainly("kv/deleterange", {"key": key})
        last = first if request.get("filters") == [1] else self.generator.revision
        results = []
        for response, end in ((theirs, last), (ours, self.table[last])):
            events = []
            while not events or int(events[-1]["kv"]["mod_revision"]) < end:
                message = next_message(response)
                if "error" in message or message.get("canceled"):
                    events.append({name: it for name, it in message.items() if name != "header"})
                    break
                events += message.get("events", [])
            response.close()
            results.append({"events": events})
        self.counts["(events)"] += len(results[0]["events"])
        self.note("watch events", request, None, *results)

    def call_plainly(self, path: str, request: Json) -> None:
        mode, self.mode = self.mode, "kv" if self.mode == "json" else self.mode
        self.call(path, request, self.root)
        self.mode = mode

    def election(self, request: Json) -> None:
        """Nobody else campaigns, so no call waits."""
        self.call("election/leader", {"name": request["name"]}, self.root)
        is_lock = self.generator.random() < 0.5
        if is_lock:
            del request["value"]
        won, other = self.call("lock/lock" if is_lock else "election/campaign", request, self.root)
        if "error" in won or "error" in other:
            if ("error" in won) != ("error" in other):
                self.reset()
            return
        if is_lock:
            self.call_plainly("lock/unlock", {"key": won["key"]})
            return
        leader = won["leader"] | {"rev": int(won["leader"]["rev"])}
        self.call_plainly("election/proclaim", {"leader": leader, "value": b64(b"next")})
        self.call_plainly("election/leader", {"name": request["name"]})
        self.call_plainly("election/resign", {"leader": leader})
        self.call_plainly("election/proclaim", {"leader": leader, "value": b64(b"late")})

    def run(self, requests: int) -> None:
        if self.mode == "auth":
            steps = [("auth/user/add", {"name": name, "password": "pw"}) for name in ["root", *USERS]] + [
                ("auth/role/add", {"name": name}) for name in ROLES
            ]
            for path, request in steps + [("auth/user/grant", {"user": "root", "role": "root"})]:
                self.call(path, request, None)
            for side in (self.etcd, self.quorate):
                side.call("auth/enable", {})
            self.root = "root"
            self.follow()
        for _ in range(requests):
            path, request, user = self.generator.operation(self.mode == "auth")
            if path == "watch":
                self.open_watch(request, user)
            elif path == "election":
                self.election(request)
            else:
                # A watch that has not caught up yet would race with a compaction.
                while path == "kv/compaction" and self.watches:
                    self.close_watch(*self.watches.pop()[:3])
                self.call(path, request, user)
            due = [it for it in self.watches if it[3] <= 0]
            self.watches = [(*it[:3], it[3] - 1) for it in self.watches if it[3] > 0]
            for watch in due:
                self.close_watch(*watch[:3])
