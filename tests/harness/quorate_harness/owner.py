"""Requests to a node's HTTP API as its owner."""

from collections.abc import Mapping
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from .waiting import TIMEOUT_S


def owner_headers(data: Path) -> dict[str, str]:
    """Returns the header that is valid until the node in `data` restarts. Earlier releases need none."""
    try:
        name, value = (data / "http.headers").read_text().splitlines()[0].split(": ")
    except (FileNotFoundError, IndexError):
        return {}
    return {name: value}


class OwnerConnection(HTTPConnection):
    """Its requests are the owner's, unless they have another `Authorization`."""

    def __init__(self, address: str, data: Path, timeout_s: float | None = TIMEOUT_S) -> None:
        super().__init__(address, timeout=timeout_s)
        self._owner = owner_headers(data)

    def request(
        self, method: str, url: str, body: Any = None, headers: Mapping[str, Any] | None = None, **options: Any
    ) -> None:
        super().request(method, url, body, {**self._owner, **(headers or {})}, **options)
