"""A client that writes continuously and records when each write is acknowledged.

Imported by `programs.py` and `targets.py`. The client uses the network namespace of the thread that creates it.
"""

import http.client
import statistics
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass

from quorate_harness import Failure, until
from quorate_harness.cluster import PORT
from quorate_harness.machines import ADDRESS

# Seconds to wait for a write before sending the next. This is the resolution of outage measurements.
PATIENCE = 0.05
# Maximum number of writes per client.
MOST_WRITES = 1_000_000


def request(
    method: str,
    path: str,
    body: str | bytes | None = None,
    headers: Mapping[str, str] | None = None,
    host: str = ADDRESS,
    port: int = PORT,
    timeout_s: float = 3,
) -> str:
    """Sends a request on a new connection and returns the response. Raises `Failure` unless it succeeds."""
    try:
        with closing(http.client.HTTPConnection(host, port, timeout=timeout_s)) as connection:
            connection.request(method, path, body, headers or {})
            response = connection.getresponse()
            answer = response.read().decode(errors="replace")
    except (OSError, http.client.HTTPException) as error:
        raise Failure(f"{method} {path}: {error!r}") from error
    if response.status // 100 != 2:
        raise Failure(f"{method} {path}: status {response.status}: {answer[:300]}")
    return answer


@dataclass(frozen=True)
class Acknowledged:
    number: int
    sent: float
    answered: float
    answer: str


class Writer:
    """Calls `write` with 1, 2, …, each number once. A write is acknowledged unless it ends with a `Failure`."""

    def __init__(self, write: Callable[[int], str], pause: float) -> None:
        self.acknowledged: list[Acknowledged] = []
        self.ended = threading.Event()
        self._write = write
        self._pause = pause
        self._last_failure = "none"

    def _attempt(self, number: int) -> None:
        sent = time.monotonic()
        try:
            answer = self._write(number)
        except Failure as failure:
            self._last_failure = str(failure)
        else:
            self.acknowledged.append(Acknowledged(number, sent, time.monotonic(), answer))

    def go_on(self) -> None:
        attempts: list[threading.Thread] = []
        for number in range(1, MOST_WRITES):
            attempt = threading.Thread(target=self._attempt, args=(number,), daemon=True)
            attempt.start()
            attempts = [*filter(threading.Thread.is_alive, attempts), attempt]
            attempt.join(PATIENCE)
            if self.ended.wait(self._pause):
                break
        for attempt in attempts:
            attempt.join(10)

    def first_after(self, moment: float, by: str = "") -> Acknowledged:
        """Waits for the first acknowledged write that was sent after this moment and whose answer begins with `by`."""

        def first() -> Acknowledged | None:
            return next((it for it in self.acknowledged if it.sent > moment and it.answer.startswith(by)), None)

        try:
            return until("a write is acknowledged", first)
        except Failure as failure:
            raise Failure(f"{failure}; the last failure: {self._last_failure}") from failure


@contextmanager
def writing(write: Callable[[int], str], pause: float) -> Iterator[Writer]:
    writer = Writer(write, pause)
    thread = threading.Thread(target=writer.go_on, daemon=True)
    thread.start()
    try:
        yield writer
    finally:
        writer.ended.set()
    thread.join(30)


def median_and_longest(seconds: Sequence[float]) -> str:
    return f"{statistics.median(seconds):.2f} s, {max(seconds):.2f} s"
