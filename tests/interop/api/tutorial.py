"""The tutorial, done with a client that was generated from the OpenAPI document. `cargo xtask test api` starts it.

Usage: tutorial.py DATA-OF-A DATA-OF-B
"""

import importlib
import io
import sys
from pathlib import Path
from typing import Any

generated = importlib.import_module("generated")
models = importlib.import_module("generated.models")
File = importlib.import_module("generated.types").File


class Node:
    """Calls generated operations by name, and fails on an error response."""

    def __init__(self, data: str) -> None:
        saved = dict(line.split(": ") for line in Path(data, "http.headers").read_text().splitlines())
        headers = {"Accept": "application/json", "Authorization": saved["Authorization"]}
        self.client = generated.Client(base_url=saved["Quorate-Url"], headers=headers)

    def call(self, operation: str, *path: str, **arguments: object) -> Any:
        module = importlib.import_module(f"generated.api.default.{operation}")
        result = module.sync(*path, client=self.client, **arguments)
        assert not isinstance(result, models.Problem), f"{operation}: {result}"
        return result

    def put(self, key: str, value: str) -> None:
        self.call("put_key", "main", key, body=File(payload=io.BytesIO(value.encode())))

    def sync(self) -> None:
        self.call("sync", "main", body=models.Sync())

    def values(self) -> dict[str, object]:
        return {item.key: item.to_dict()["value"] for item in self.call("list_keys", "main").items}


def main() -> None:
    a, b = Node(sys.argv[1]), Node(sys.argv[2])
    a.put("greeting", "hello, world")
    a.call("count", "main", "visits", body=models.CountAdd(add=42))
    a.call("change_set", "main", "fruits", body=models.Members(add=["apple", "pear"]))
    assert a.values() == {"fruits": ["apple", "pear"], "greeting": "hello, world", "visits": 42}, a.values()

    invitation = a.call("invite", body=models.Invitation(node=b.call("status", "main").node))
    b.call("join", body=models.Ticket(ticket=invitation.ticket))
    b.sync()
    assert b.call("get_key", "main", "greeting").value == "hello, world"

    b.put("greeting", "hello from b")
    b.call("count", "main", "visits", body=models.CountAdd(add=100))
    b.call("change_set", "main", "fruits", body=models.Members(add=["plum"]))
    a.call("change_set", "main", "fruits", body=models.Members(remove=["pear"]))
    b.sync()
    assert a.values() == {"fruits": ["apple", "plum"], "greeting": "hello from b", "visits": 142}, a.values()
    assert len(a.call("heads", "main", "greeting").items) == 1
    assert len(a.call("history", "main", "greeting").items) == 2

    items = [{"key": f"item/{number}", "value": "5"} for number in range(1000)]
    a.call("import_keys", "main", body=models.Import.from_dict({"items": items}))
    a.sync()
    assert b.call("get_key", "main", "item/999").value == "5"
    assert a.call("status", "main").digest == b.call("status", "main").digest
    print("the generated client did the tutorial")


main()
