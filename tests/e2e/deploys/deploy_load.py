"""Clients that read and write through an ingress while a deploy runs."""

import threading
import time
from dataclasses import dataclass
from http.client import HTTPException
from typing import Self
from uuid import uuid4

from deploy_site import request

METHODS = ("GET", "GET", "POST", "POST")
PAUSE_S = 0.1


@dataclass(frozen=True)
class Exchange:
    method: str
    note: str | None
    began: float
    ended: float
    status: int
    """0 if there was no response."""
    text: str


class Load:
    """Sends requests to one machine during a `with` block, and waits for the last responses at its end."""

    def __init__(self, machine: int) -> None:
        self.exchanges: list[Exchange] = []
        self._machine = machine
        self._is_over = threading.Event()
        self._threads = [threading.Thread(target=self._repeat, args=[method]) for method in METHODS]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        for thread in self._threads:
            thread.join()

    def _repeat(self, method: str) -> None:
        while not self._is_over.wait(PAUSE_S):
            note = uuid4().hex if method == "POST" else None
            began = time.monotonic()
            try:
                status, text = request(self._machine, method, "/notes" if note else "/", note)
            except (OSError, HTTPException) as error:
                status = 0
                text = repr(error)
            self.exchanges.append(Exchange(method, note, began, time.monotonic(), status, text))
