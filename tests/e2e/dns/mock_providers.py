"""Mocks of the parts of Cloudflare's and Hetzner Cloud's APIs that Quorate uses, after their references."""

import copy
import ipaddress
import json
import threading
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qsl, urlsplit

TOKEN = "t0ken-of-the-provider"
# Fewer than any client asks for, so that every listing has several pages.
PAGE_SIZE = 2

Answer = tuple[int, Any]


class Mock:
    """An API on loopback that takes `TOKEN`. While `outage` is set, every request gets that status."""

    base = ""

    def __init__(self) -> None:
        self.outage: int | None = None
        self.changes = 0
        self.lock = threading.Lock()
        mock = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers.get("content-length", 0)))
                url = urlsplit(self.path)
                with mock.lock:
                    if mock.outage:
                        status, answer = mock.error(mock.outage, "unavailable", f"no service for {TOKEN}")
                    elif self.headers["authorization"] != f"Bearer {TOKEN}":
                        status, answer = mock.error(401, "unauthorized", "unable to authenticate")
                    elif body and self.headers["content-type"] != "application/json":
                        status, answer = mock.error(400, "json_error", "the body must be JSON")
                    else:
                        route = [self.command, *url.path.removeprefix(mock.base).split("/")[1:]]
                        status, answer = mock.answer(route, dict(parse_qsl(url.query)), json.loads(body or "null"))
                self.send_response(status)
                self.send_header("content-type", "application/json")
                self.end_headers()
                self.wfile.write(json.dumps(answer).encode())

            do_GET = do_POST

            def log_message(self, format: str, *args: Any) -> None:
                pass

        server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.url = f"http://127.0.0.1:{server.server_port}{self.base}"

    def error(self, status: int, code: str, message: str) -> Answer:
        raise NotImplementedError

    def answer(self, route: list[str], query: dict[str, str], body: Any) -> Answer:
        raise NotImplementedError


def paginate(items: list[Any], query: dict[str, str]) -> tuple[list[Any], int, int]:
    """Returns the items of a page, its number, and that of the last page."""
    page = int(query.get("page", 1))
    return items[(page - 1) * PAGE_SIZE : page * PAGE_SIZE], page, -(-len(items) // PAGE_SIZE)


class Refused(Exception):
    pass


class Cloudflare(Mock):
    """`GET /zones`, `GET /zones/ID/dns_records` and `POST /zones/ID/dns_records/batch`."""

    base = "/client/v4"

    def __init__(self, *zones: str) -> None:
        self.zones = [{"id": uuid.uuid4().hex, "name": name, "status": "active"} for name in zones]
        self.records: list[dict[str, Any]] = []
        super().__init__()

    def add(self, name: str, kind: str, content: str, ttl: int = 300, proxied: bool = False) -> None:
        zone = max((it for it in self.zones if f".{name}".endswith(f".{it['name']}")), key=lambda it: len(it["name"]))
        record = {"name": name, "type": kind, "content": content, "ttl": ttl, "proxied": proxied}
        self.records.append({"id": uuid.uuid4().hex, "zone_id": zone["id"], **record})

    def of(self, name: str, kind: str = "A") -> list[dict[str, Any]]:
        with self.lock:
            return [it for it in self.records if (it["name"], it["type"]) == (name, kind)]

    def addresses(self, name: str, kind: str = "A") -> set[str]:
        return {it["content"] for it in self.of(name, kind)}

    def error(self, status: int, code: str, message: str) -> Answer:
        return status, {"success": False, "errors": [{"code": 10000, "message": message}], "result": None}

    def answer(self, route: list[str], query: dict[str, str], body: Any) -> Answer:
        match route:
            case ["GET", "zones"] if 5 <= int(query.get("per_page", 20)) <= 50:
                return self.listing(self.zones, query)
            case ["GET", "zones", zone, "dns_records"]:
                return self.listing([it for it in self.records if it["zone_id"] == zone], query)
            case ["POST", "zones", zone, "dns_records", "batch"]:
                before = copy.deepcopy(self.records)
                try:
                    self.apply(zone, body)
                except Refused as refusal:
                    self.records = before
                    return self.error(400, "", str(refusal))
                self.changes += 1
                return 200, {"success": True, "errors": [], "messages": [], "result": {}}
        return self.error(404, "", "No route for that URI")

    def listing(self, items: list[Any], query: dict[str, str]) -> Answer:
        found, page, pages = paginate(items, query)
        info = {"page": page, "per_page": PAGE_SIZE, "count": len(found), "total_pages": pages}
        return 200, {"success": True, "errors": [], "messages": [], "result": found, "result_info": info}

    def apply(self, zone: str, batch: Any) -> None:
        """Deletes, patches and posts, in this order."""

        def find(change: Any) -> dict[str, Any]:
            for record in self.records:
                if (record["id"], record["zone_id"]) == (change["id"], zone):
                    return record
            raise Refused("Record does not exist.")

        for change in batch.get("deletes", []):
            self.records.remove(find(change))
        for change in batch.get("patches", []):
            find(change).update(change)
        for new in batch.get("posts", []):
            if ipaddress.ip_address(new["content"]).version != {"A": 4, "AAAA": 6}[new["type"]]:
                raise Refused("The content does not suit the type.")
            for old in (it for it in self.records if it["name"] == new["name"]):
                if old["type"] == "CNAME" or (old["type"], old["content"]) == (new["type"], new["content"]):
                    raise Refused("A conflicting record already exists.")
            self.add(new["name"], new["type"], new["content"], new["ttl"], new["proxied"])
            if self.records[-1]["zone_id"] != zone:
                raise Refused("The name is not in this zone.")
        if not all(it["ttl"] == 1 or 60 <= it["ttl"] <= 86_400 for it in self.records):
            raise Refused("TTL must be between 60 and 86400 seconds, or 1 for Automatic.")


class Hetzner(Mock):
    """`GET /floating_ips`, `GET /servers`, the actions `assign` and `unassign`, and `GET /actions/ID`."""

    base = "/v1"

    def __init__(self, addresses: list[str], floating: list[str]) -> None:
        self.servers = [
            {"id": 100 + at, "name": f"cx-{at}", "public_net": {"ipv4": {"ip": ip}, "ipv6": None}, "private_net": []}
            for at, ip in enumerate(addresses)
        ]
        self.floating: list[dict[str, Any]] = [
            {"id": 10 + at, "ip": ip, "type": "ipv4", "server": None} for at, ip in enumerate(floating)
        ]
        # What each action does once it is polled.
        self.actions: list[tuple[dict[str, Any], int | None]] = []
        super().__init__()

    def holder(self, floating: str) -> str | None:
        """Returns the address of the server that has a floating IP."""
        server = next(it["server"] for it in self.floating if it["ip"] == floating)
        servers: list[Any] = self.servers
        return next((it["public_net"]["ipv4"]["ip"] for it in servers if it["id"] == server), None)

    def error(self, status: int, code: str, message: str) -> Answer:
        return status, {"error": {"code": code, "message": message, "details": None}}

    def answer(self, route: list[str], query: dict[str, str], body: Any) -> Answer:
        match route:
            case ["GET", "floating_ips" | "servers" as kind] if int(query.get("per_page", 25)) <= 50:
                found, page, pages = paginate(self.servers if kind == "servers" else self.floating, query)
                pagination = {"page": page, "next_page": page + 1 if page < pages else None, "last_page": pages}
                return 200, {kind: found, "meta": {"pagination": pagination}}
            case ["POST", "floating_ips", number, "actions", "assign" | "unassign" as verb]:
                floating = next(it for it in self.floating if it["id"] == int(number))
                if verb == "assign" and floating["server"] is not None:
                    return self.error(422, "floating_ip_assigned", "The Floating IP is already assigned")
                self.actions.append((floating, body["server"] if verb == "assign" else None))
                self.changes += 1
                return 201, {"action": {"id": len(self.actions), "status": "running", "error": None}}
            case ["GET", "actions", number]:
                floating, server = self.actions[int(number) - 1]
                floating["server"] = server
                return 200, {"action": {"id": int(number), "status": "success", "error": None}}
        return self.error(404, "not_found", "not found")
