"""A client that keeps writing through the chart's Service, and remembers what was acknowledged."""

import itertools
import threading
import time
from contextlib import closing
from http.client import HTTPConnection, HTTPException

from quorate_harness import until

PORT = 4480
PREFIX = "written/"
PAUSE_S = 0.04
TIMEOUT_S = 15


class Writer(threading.Thread):
    """Puts new keys below `route`, each on a new connection and without retries. A key's value is its name."""

    def __init__(self, address: str, token: str, route: str) -> None:
        super().__init__(daemon=True)
        self.acknowledged: list[str] = []
        # The node's own answer during a change of leader.
        self.unavailable = 0
        self.failures: list[str] = []
        self.address = address
        self._headers = {"Authorization": f"Bearer {token}"}
        self._route = route

    def run(self) -> None:
        for number in itertools.count():
            key = f"{PREFIX}{number}"
            try:
                self._put(key)
            except (OSError, HTTPException) as error:
                self.failures.append(f"{time.strftime('%T')} {self._route}/{key}: {error!r}")
            time.sleep(PAUSE_S)

    def _put(self, key: str) -> None:
        with closing(HTTPConnection(self.address, PORT, timeout=TIMEOUT_S)) as connection:
            connection.request("PUT", f"{self._route}/{key}", key, self._headers)
            response = connection.getresponse()
            text = response.read().decode()
        if response.status in (200, 201, 204):
            self.acknowledged.append(key)
        elif response.status == 503:
            self.unavailable += 1
        else:
            raise HTTPException(response.status, text)

    def await_progress(self) -> None:
        goal = len(self.acknowledged) + 50
        until(f"writes to {self._route} are acknowledged", lambda: len(self.acknowledged) >= goal)
