"""The client's exceptions."""

from __future__ import annotations

from collections.abc import Mapping
from http import HTTPStatus
from typing import Any


class QuorateError(Exception):
    """A node rejected the request, or no node was reachable."""

    def __init__(
        self,
        code: str,
        message: str,
        status: int | None = None,
        missing: str | None = None,
        outcome: str | None = None,
    ) -> None:
        super().__init__(message)
        self.code = code
        """The error code, as in the CLI's JSON errors: `stale`, `refused`, `unreachable` and others."""
        self.status = status
        """The HTTP status, if there was a response."""
        self.missing = missing
        """`store` if there is no store of that name, `path` if the node's URL is wrong."""
        self.outcome = outcome
        """`unknown` if the write may have been applied despite the error: read before you retry it."""
        self.details: Mapping[str, Any] = {}
        """The node's whole error document. After `stale` or `old_token`, `current` is the current revision or token."""
        self.retry_after: float | None = None
        """The number of seconds that the node asked the client to wait."""

    def __reduce__(self) -> tuple[Any, ...]:
        # The default omits `code`, so the error could not be passed between processes.
        return type(self), (self.code, str(self)), self.__dict__


class ConnectionLostError(QuorateError, ConnectionError):
    """The connection broke or timed out before the response was complete."""


class LostError(QuorateError):
    """A lock or lease can no longer be relied on. Its code is `lost`."""


class NotConnectedError(QuorateError):
    """No connection was established, so nothing was sent."""


def is_transient(error: QuorateError) -> bool:
    """Returns whether the same request could succeed later or on another node."""
    if error.code == "unreachable":
        return True
    # An error with status 200 is a proxy's own page.
    passing = (HTTPStatus.OK, HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS)
    return error.status is not None and (error.status in passing or error.status >= HTTPStatus.INTERNAL_SERVER_ERROR)


def is_absent(error: QuorateError) -> bool:
    """Returns whether the key, lease or lock does not exist, as opposed to the store or the URL's path."""
    return error.code == "not_found" and error.missing is None and error.outcome is None


def is_refusal(error: QuorateError) -> bool:
    """Returns whether a node declined a valid request, as one outside the cluster does."""
    return error.code == "refused" and error.status == HTTPStatus.CONFLICT
