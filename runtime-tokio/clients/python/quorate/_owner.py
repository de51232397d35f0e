"""Finds the token that a node on this machine has saved for its owner."""

from __future__ import annotations

import os
from contextlib import suppress

FILE = "http.headers"
SERVICE_DATA = "/var/lib/quorate"


def _directories() -> list[str]:
    """Returns the data directories of the command line, of the packaged service and of `quorate dev`."""
    base = os.environ.get("XDG_DATA_HOME", "")
    if not os.path.isabs(base):
        base = os.path.expanduser("~/.local/share")
    data = os.environ.get("QUORATE_DATA") or os.path.join(base, "quorate")
    dev = os.environ.get("QUORATE_DEV_DIR") or f"{data.rstrip('/')}-dev"
    return [data, SERVICE_DATA, *(os.path.join(dev, name) for name in ("n1", "n2", "n3"))]


def owner_headers(url: str) -> dict[str, str]:
    """Returns the owner's `Authorization` header for exactly this URL, or no header.

    The token is valid only while its node has that address, so whoever gets the port next learns nothing.
    An application has its own token for its own node, and is never the owner.
    """
    if token := os.environ.get("QUORATE_ACCESS_TOKEN"):
        return {"Authorization": f"Bearer {token}"} if url == os.environ.get("QUORATE_URL") else {}

    found: list[tuple[int, str]] = []
    for directory in _directories():
        with suppress(OSError, ValueError), open(os.path.join(directory, FILE), encoding="ascii") as file:
            headers = dict(line.rstrip().split(": ", 1) for line in file)
            if headers.get("Quorate-Url") == url and "Authorization" in headers:
                found.append((os.fstat(file.fileno()).st_mtime_ns, headers["Authorization"]))
    # Of several nodes that have had the address, only the last can still have it.
    return {"Authorization": max(found)[1]} if found else {}
