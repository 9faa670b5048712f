"""Keeps the refused messages of a publisher for its next flush."""

from . import _wire
from .errors import MillraceError, PublishError, Refused
from .message import Content

# A program may never flush, so both are bounded.
_NAMED_MAX = 1_000_000
_KEPT_BYTES_MAX = 16 << 20
_MESSAGE_COST_BYTES = 256


class Refusals:
    """The refusals since the last flush."""

    def __init__(self) -> None:
        self._refused: list[Refused] = []
        self._count = 0
        self._bytes = 0

    def add(self, index: int, record: bytes, error: MillraceError) -> None:
        """Notes a message, given as its length in a varint and its encoding."""
        self._count += 1
        self._bytes += len(record) + _MESSAGE_COST_BYTES
        message = None
        if self._bytes <= _KEPT_BYTES_MAX:
            start = next(place for place, byte in enumerate(record) if byte < 128) + 1
            message = Content(_wire.Message.FromString(record[start:]))
        if len(self._refused) < _NAMED_MAX:
            self._refused.append(Refused(index, error, message))

    def error(self) -> PublishError | None:
        """The error of a flush; None if no message was refused."""
        refused = sorted(self._refused, key=lambda one: one.index)
        return (
            PublishError([one.error for one in refused], refused, self._count) if refused else None
        )
