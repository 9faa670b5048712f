"""A leased message, and how the ending of its handler settles it."""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Any, Unpack

from . import _arguments, _wire, errors
from ._backoff import REFUSAL_PAUSE_SECONDS
from ._core import Outcome
from .message import Content, Fields, Payload, encode

if TYPE_CHECKING:
    from ._consumer import Session

log = logging.getLogger("millrace_client")

ACCEPT, RELEASE, RETRY, REJECT, EXTEND = 1, 2, 3, 4, 5

NOT_COMMITTED = "the handler returned, but its commit has not succeeded"


class Delivery(Content):
    """A message that is leased to this client until it is settled.

    `async with delivery:` or `with delivery:` around the work accepts the message at the end. After
    an exception, the message is delivered again. One that was given to a commit is accepted only by
    that commit.
    """

    __slots__ = (
        "_awaited_until",
        "_begun_at",
        "_expires_at",
        "_is_in_commit",
        "_is_settled",
        "_may_commit_later",
        "_session",
        "_slow_at",
        "_tag",
        "_wire",
        "is_lost",
    )

    def __init__(self, session: Session, delivery: Any, tag: bytes, slow_at: float) -> None:
        super().__init__(delivery.message)
        self._session = session
        self._wire = delivery
        self._tag = tag
        self._begun_at = 0.0
        self._expires_at = math.inf
        self._awaited_until = math.inf
        """When the caller of a request has given up, as far as that is known."""
        if delivery.HasField("time_left"):
            self._expires_at = time.monotonic() + _wire.seconds(delivery.time_left)
            if (lateness := session.callers.lateness(delivery)) is not None:
                self._awaited_until = self._expires_at - lateness
        self._is_in_commit = False
        self._is_settled = False
        self._may_commit_later = False
        self._slow_at = slow_at
        self.is_lost = False
        """Whether the lease ended before the message was settled. Another consumer may have it."""

    @property
    def offset(self) -> int:
        """Offset of the message in its queue."""
        return int(self._wire.offset)

    @property
    def attempts(self) -> int:
        """Number of failed deliveries so far; 0 at the first delivery."""
        return int(self._wire.attempts)

    @property
    def last_attempt(self) -> bool:
        """True if one more failure ends the deliveries. False if the broker does not report it."""
        return bool(self._wire.last_attempt)

    @property
    def enqueued_at(self) -> datetime:
        """Time at which the queue received the message."""
        return _wire.time(self._wire.enqueued_at)

    @property
    def is_settled(self) -> bool:
        """Whether the program has settled the message with one of the methods below."""
        return self._is_settled

    def accept(self) -> Outcome[None]:
        """Deletes the message from the queue, because it was handled.

        The result can be awaited to know that the broker has confirmed this.
        """
        return self._settle(ACCEPT, None, "")

    def release(self, delay: float | None = None) -> Outcome[None]:
        """Returns the message to the queue. This does not count as a failure."""
        return self._settle(RELEASE, delay, "")

    def retry(self, delay: float | None = None, reason: str = "") -> Outcome[None]:
        """Reports a failure. The message returns after `delay` seconds or the queue's backoff."""
        return self._settle(RETRY, delay, reason)

    def reject(self, reason: str = "") -> Outcome[None]:
        """Turns the message into a dead letter, because handling it can never succeed."""
        return self._settle(REJECT, None, reason)

    def reply(self, payload: Payload | None, **fields: Unpack[Fields]) -> Outcome[bool]:
        """Publishes the answer to this message, if it is a request. Settle the message afterwards.

        `fields` are those of `message.Fields`. The result can be awaited; it is False if
        nobody waits for the answer any more.
        """
        if not self.reply_to:
            raise ValueError("the message asks for no answer: it has no reply_to")
        fields["correlation_id"] = self.correlation_id
        answer = encode(payload, **fields)
        return self._session.reply(self.reply_to, answer, self._awaited_until)

    def finish(self, error: BaseException | None) -> bool:
        """Settles the message after its handler has ended. Returns whether the error is handled."""
        if self._is_settled:
            return isinstance(error, (errors.Reject, errors.Retry))
        if error is None or isinstance(error, Exception):
            finish_all([self], error)
            return True
        # The program ends or the task was cancelled, so this is no failure of the message.
        self.release()
        return False

    async def __aenter__(self) -> Delivery:
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> bool:
        return self.finish(error)

    def __enter__(self) -> Delivery:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> bool:
        return self.finish(error)

    def __repr__(self) -> str:
        return f"<Delivery {self._session.address} offset={self.offset} {self.payload[:40]!r}>"

    def _settle(self, outcome: int, delay: float | None, note: str) -> Outcome[None]:
        if self._is_settled:
            raise RuntimeError("the message is settled already")
        delay = _arguments.seconds("delay", delay)
        self._is_settled = True
        # The reason may be an exception, or name a file whose name is not valid Unicode.
        text = str(note or "").encode(errors="replace").decode()
        return self._session.settle(self, outcome, delay, text)


def finish_all(deliveries: Sequence[Delivery], error: Exception | None) -> None:
    """Settles the messages of a handler that has ended, unless it has done so itself."""
    is_failure = error is not None and not isinstance(error, (errors.Reject, errors.Retry))
    address, waits = deliveries[0]._session.address, False
    # One refusal ends the handler for all messages of its batch.
    is_later = any(delivery._may_commit_later for delivery in deliveries)
    for delivery in deliveries:
        if delivery._is_settled:
            continue
        if isinstance(error, errors.Reject):
            delivery.reject(_text(error))
        elif isinstance(error, errors.Retry):
            delivery.retry(error.delay, _text(error))
        elif is_later and (error is not None or delivery._is_in_commit):
            waits = True
            delivery.release(REFUSAL_PAUSE_SECONDS)
        elif error is not None:
            delivery.retry(reason=f"{type(error).__name__}: {_text(error)}")
        elif delivery._is_in_commit:
            log.error("a message of %s failed: %s", address, NOT_COMMITTED)
            delivery.retry(reason=NOT_COMMITTED)
        else:
            delivery.accept()
    if waits:
        log.warning("a message of %s waits for its commit: %s", address, error or "it was refused")
    elif is_failure:
        log.error("a message of %s failed", address, exc_info=error)


def _text(error: Exception) -> str:
    try:
        return str(error)
    except Exception:  # a broken exception class must not keep its message unsettled
        return ""
