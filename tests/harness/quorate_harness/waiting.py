"""Polling with a deadline."""

import os
import time
from collections.abc import Callable
from subprocess import CalledProcessError
from typing import TypeVar

TIMEOUT_S = int(os.environ.get("PATIENCE_S", "90"))
"""Limit for things that must happen eventually. It is reached only if a test fails."""

T = TypeVar("T")
Errors = tuple[type[Exception], ...]


class Failure(AssertionError):
    """Something that a test or a benchmark needs did not happen."""


def until(
    what: str,
    condition: Callable[[], T | None],
    timeout_s: float = TIMEOUT_S,
    *,
    interval_s: float = 0.05,
    tolerate: Errors = (),
) -> T:
    """Returns the first true result of `condition`. The errors in `tolerate` count as false."""
    deadline = time.monotonic() + timeout_s
    while True:
        cause = None
        try:
            if result := condition():
                return result
            last = repr(result)
        except tolerate as error:
            cause = error
            last = f"{type(error).__name__}: {error}"
        if time.monotonic() > deadline:
            raise Failure(f"timed out after {timeout_s:g} s waiting until {what}; last result: {last}") from cause
        time.sleep(interval_s)


def retry(action: Callable[[], T], *, tolerate: Errors = ()) -> T:
    """Repeats `action` while an assertion or a command in it fails, and returns its result, even a false one."""
    errors = (AssertionError, CalledProcessError, *tolerate)
    return until("an attempt succeeds", lambda: [action()], tolerate=errors)[0]
