"""Errors of the broker and the client, and exceptions for handlers."""

from dataclasses import dataclass
from typing import Any, Literal

from . import _arguments, _wire
from .message import Content

Applied = Literal["no", "yes", "unknown"]
"""Whether an operation that returned an error has taken effect."""

_APPLIED: dict[int, Applied] = {1: "no", 2: "yes", 3: "unknown"}

UNREACHABLE = "UNREACHABLE"
"""No server answers at the given addresses."""
CONNECTION_LOST = "CONNECTION_LOST"
"""The connection was lost before an answer arrived."""
CLOSED = "CLOSED"
"""The client, publisher or consumer was closed."""
NO_ANSWER = "NO_ANSWER"
"""No answer to a request came in time, or none can come any more."""
HANDLER_FAILED = "HANDLER_FAILED"
"""`read_group` has given up. The metadata `partition` and `offset` name the message."""

_UNAVAILABLE = frozenset(
    {
        "SHARD_UNAVAILABLE",
        "NOT_LEADER",
        "DRAINING",
        "AUTHORIZATION_UNAVAILABLE",
        UNREACHABLE,
        CONNECTION_LOST,
    }
)
_PASSING_AFTER = _UNAVAILABLE | {"QUOTA_EXCEEDED"}
"""Reasons that end by themselves if the broker says when to try again."""
_PASSING = frozenset({"DRAINING", "OVERLOADED", "CREDENTIAL_EXPIRED", UNREACHABLE, CONNECTION_LOST})
_AT_FAULT = frozenset({"INVALID_ARGUMENT", "MESSAGE_TOO_LARGE"})


class MillraceError(Exception):
    """An error from the broker or from the client itself.

    `reason` is a stable code for programs. docs/errors.md lists those of the broker.
    """

    def __init__(
        self,
        reason: str,
        message: str,
        *,
        applied: Applied = "no",
        retry_after: float | None = None,
        metadata: dict[str, str] | None = None,
    ) -> None:
        super().__init__(f"{message} ({reason})")
        self.reason = reason
        self.message = message
        self.applied: Applied = applied
        self.retry_after = retry_after
        self.metadata = metadata or {}

    @property
    def retryable(self) -> bool:
        """Whether the same call may succeed later."""
        return self.retry_after is not None or self.reason in _UNAVAILABLE

    def passes(self) -> bool:
        """Whether the cause ends without anybody's help, so that the client repeats the call."""
        if self.reason in _PASSING:
            return True
        return self.reason in _PASSING_AFTER and self.retry_after is not None

    def is_at_fault(self) -> bool:
        """Whether one message of a batch may be the cause."""
        return self.reason in _AT_FAULT

    def with_applied(self, applied: Applied) -> MillraceError:
        """Returns a copy of the error with another value of `applied`."""
        return MillraceError(
            self.reason,
            self.message,
            applied=applied,
            retry_after=self.retry_after,
            metadata=self.metadata,
        )


@dataclass(frozen=True, slots=True)
class Refused:
    """A message of a publisher that was not stored, or whose outcome is unknown."""

    index: int
    """Number of the `send` on its publisher, counted from 0."""
    error: MillraceError
    message: Content | None
    """None once the refused messages of one flush have more than 16 MiB."""


class PublishError(MillraceError):
    """`count` messages of a publisher were not stored.

    `refused` names them in the order of sending, up to a million. `failures` has their errors.
    """

    def __init__(
        self,
        failures: list[MillraceError],
        refused: list[Refused] | None = None,
        count: int | None = None,
    ) -> None:
        first = failures[0]
        self.count = count or len(failures)
        others = f" (and {self.count - 1} more)" if self.count > 1 else ""
        super().__init__(first.reason, first.message + others, applied=first.applied)
        self.failures = failures
        self.refused = refused or []


class Reject(Exception):  # noqa: N818 - an instruction, not an error
    """Raised by a handler to turn its message into a dead letter, as it can never succeed."""


class Retry(Exception):  # noqa: N818 - an instruction, not an error
    """Raised by a handler to get its message again after `delay` seconds or the backoff."""

    def __init__(self, reason: str = "", delay: float | None = None) -> None:
        super().__init__(reason)
        self.delay = _arguments.seconds("delay", delay)


def from_wire(error: Any) -> MillraceError:
    """Converts an error in an answer."""
    return MillraceError(
        error.reason,
        error.message,
        applied=_APPLIED.get(error.applied, "unknown"),
        retry_after=_wire.seconds(error.retry_after) if error.HasField("retry_after") else None,
        metadata=dict(error.metadata),
    )


_NO_CONNECTION = ("failed to connect to all addresses", "errors resolving")
"""How gRPC begins its texts about calls that it could not send."""


def _explain(text: str) -> str:
    """Shortens what gRPC says about a failed connection. Names the remedy if TLS is the cause."""
    cause = text.rpartition("last error: ")[2]
    cause = cause.removeprefix("UNKNOWN: ").removeprefix("UNAVAILABLE: ")
    if "WRONG_VERSION_NUMBER" in text:
        return f"the server does not speak TLS, so use http:// ({cause})"
    if "Hostname Verification" in text:
        return "the server's certificate is for another host name"
    if "CERTIFICATE_VERIFY_FAILED" in text:
        return f"the server's certificate is not trusted here; see `tls_authorities` ({cause})"
    return f"nobody answers: {cause}"


def from_status(code: str, text: str, details: bytes | None) -> MillraceError:
    """Converts the gRPC status of a failed call."""
    if details:
        status = _wire.Status.FromString(details)
        for detail in status.details:
            if detail.type_url.endswith("/millrace.v1.Error"):
                return from_wire(_wire.Error.FromString(detail.value))
    if code == "UNAVAILABLE" and text.startswith(_NO_CONNECTION):
        return MillraceError(UNREACHABLE, _explain(text))
    if code in ("UNAVAILABLE", "INTERNAL"):
        # gRPC does not tell whether the server has received the call. It also returns INTERNAL if a
        # frame cannot be sent because the call has ended. The broker's INTERNAL errors have
        # details.
        return MillraceError(CONNECTION_LOST, text or "no connection", applied="unknown")
    return MillraceError(code, text or code.lower(), applied="unknown")
