"""The encodings of the HTTP API: bytes in JSON and in URLs, and server-sent events."""

from __future__ import annotations

import json
import math
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any, TypeVar
from urllib.parse import quote

from ._errors import QuorateError

MAX_DOCUMENT_BYTES = 256 << 20
"""Maximum size of a JSON response or of one event of a stream."""
MAX_QUOTED_CHARS = 80
"""Maximum length of a key in an error message."""

T = TypeVar("T")


def to_bytes(value: str | bytes) -> bytes:
    """Encodes text as UTF-8. Unlike `bytes(value)`, rejects a number."""
    if isinstance(value, str):
        return value.encode()
    return value if isinstance(value, bytes) else memoryview(value).tobytes()


def pack(value: str | bytes) -> str | dict[str, str]:
    """Encodes bytes for JSON: a string, or a hex object if they are not UTF-8."""
    raw = to_bytes(value)
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return {"hex": raw.hex()}


def unpack(document: str | dict[str, str]) -> bytes:
    """Reverses `pack`."""
    return document.encode() if isinstance(document, str) else bytes.fromhex(document["hex"])


def json_body(**fields: object) -> bytes:
    """Encodes the fields that are not None as a JSON object."""
    return json.dumps({name: value for name, value in fields.items() if value is not None}).encode()


def hex_query(**values: str | bytes | None) -> list[tuple[str, str]]:
    """Encodes keys as hexadecimal query parameters, which no proxy normalizes."""
    return [(f"{name}_hex", to_bytes(value).hex()) for name, value in values.items() if value is not None]


def segment(name: str) -> str:
    """Encodes a name as one path segment."""
    # Proxies resolve these even when they are percent-encoded.
    if name in ("", ".", ".."):
        raise QuorateError("usage", f"{name!r} is not a valid name: use letters, digits and `-`")
    return quote(name, safe="")


def if_match(tag: str | None) -> dict[str, str]:
    """Returns the header that requires exactly this ETag."""
    return {} if tag is None else {"If-Match": '"{}"'.format(quote(tag.strip('"'), safe=""))}


def several(values: Iterable[T], name: str) -> list[T]:
    """Returns `values` as a list. Rejects a single string, which would be split into characters."""
    if isinstance(values, (str, bytes)):
        raise TypeError(f"`{name}` must be a list: write [{values!r}]")
    return list(values)


def milliseconds(seconds: float, name: str) -> int:
    """Converts a duration argument."""
    if not (math.isfinite(seconds) and seconds > 0):
        raise ValueError(f"`{name}` must be a positive number of seconds, not {seconds!r}")
    return math.ceil(seconds * 1000)


def shown(key: str | bytes) -> str:
    """Quotes a key for an error message."""
    return repr(to_bytes(key)[:MAX_QUOTED_CHARS].decode(errors="backslashreplace"))


def too_large(what: str) -> QuorateError:
    """Returns the error for a document that exceeds `MAX_DOCUMENT_BYTES`."""
    return QuorateError("failed", f"{what} exceeds {MAX_DOCUMENT_BYTES} bytes: check that the URL is a node's")


@dataclass(frozen=True)
class ServerEvent:
    """A server-sent event. A heartbeat has no document."""

    id: str | None
    document: Any


class EventParser:
    """Parses server-sent events from chunks that may end anywhere."""

    def __init__(self) -> None:
        self._line = bytearray()
        self._data = bytearray()
        self._id: str | None = None

    def feed(self, chunk: bytes) -> Iterator[ServerEvent]:
        """Yields the events that `chunk` completes. Raises `ValueError` if one is malformed."""
        for piece in chunk.splitlines(keepends=True):
            self._line += piece
            if len(self._line) + len(self._data) > MAX_DOCUMENT_BYTES:
                raise too_large("an event")
            if not piece.endswith(b"\n"):
                continue
            line, self._line = self._line.rstrip(b"\r\n"), bytearray()
            name, _, value = line.partition(b":")
            if name == b"id":
                self._id = value.strip().decode("ascii")
            elif name == b"data":
                self._data += value
            elif not line:
                event = ServerEvent(self._id, json.loads(self._data) if self._data else None)
                self._id, self._data = None, bytearray()
                yield event
