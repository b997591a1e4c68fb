"""The exceptions and warnings of the package."""

from __future__ import annotations


class RowenError(Exception):
    """A failed operation. Match on `code`, because `message` can change between releases."""

    def __init__(self, code: str, message: str, status: int | None = None) -> None:
        super().__init__(code, message, status)
        self.code = code
        self.message = message
        #: The HTTP status, or None if the error is not a response of its own.
        self.status = status
        #: The key of a failed write. Pass it to the same method to retry without applying the write twice.
        self.idempotency_key: str | None = None

    def __str__(self) -> str:
        return f"{self.message} ({self.code})"


class WaitTimeout(RowenError):
    """A job did not finish within the timeout of `Client.wait`. The job is not canceled."""


class RowenWarning(UserWarning):
    """A warning from the cluster about a request that it accepted."""
