"""Accepts deliveries, publishes messages and moves a group's cursors: all or nothing."""

import concurrent.futures
import secrets
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Self, Unpack

from . import _address, _wire, errors
from ._core import Core
from ._delivery import ACCEPT, Delivery
from .errors import MillraceError
from .message import Event, Fields, Payload, encode

_BLOCKED = frozenset({"QUEUE_FULL", "PAUSED", "QUOTA_EXCEEDED", "DISK_FULL", "OVERLOADED"})


@dataclass(frozen=True, slots=True)
class Committed:
    """The result of a commit."""

    duplicate: bool
    """An earlier attempt had already committed."""
    arrived: bool
    """False if messages are still on their way to a target that is full or has no leader."""


class BaseCommit:
    """Gathers the parts of a commit. Each client adds its own `send`."""

    def __init__(self, core: Core, namespace: str) -> None:
        self._core = core
        self._namespace = namespace
        self._request = _wire.CommitRequest()
        self._deliveries: list[Delivery] = []
        self._events: list[Event] = []
        self._doubt_since: float | None = None
        """Start of the first `send` that may have committed."""
        self._is_sending = False

    def accept(self, delivery: Delivery) -> Self:
        """Accepts a delivery with the commit. Its handler fails unless the commit succeeds."""
        self._check_unsent()
        if delivery.is_settled:
            raise RuntimeError("the message is settled already")
        if not self._deliveries:
            self._request.settlements.add(outcome=ACCEPT)
        self._request.settlements[0].tags.append(delivery._tag)
        self._deliveries.append(delivery)
        delivery._is_in_commit = True
        return self

    def publish(self, address: str, payload: Payload | None, **fields: Unpack[Fields]) -> Self:
        """Publishes a message with the commit. The arguments are those of `Client.publish`."""
        self._check_unsent()
        whole = _address.complete(address, self._namespace)
        self._request.publishes.add(address=whole, message=encode(payload, **fields))
        return self

    def advance(self, event: Event) -> Self:
        """Moves the group's cursor past a message that a handler of `read_group` has got."""
        self._check_unsent()
        member, cursors = event._member, self._request.cursors
        if member is None or cursors.member not in ("", member.member):
            raise ValueError("a commit takes the messages of one call of read_group")
        cursors.group, cursors.instance = member.group, member.instance
        cursors.member, cursors.epoch = member.member, max(cursors.epoch, event._epoch)
        cursors.cursors.add(
            topic=member.address,
            partition=event.partition,
            first=event.offset,
            next=event.offset + 1,
        )
        self._events.append(event)
        event._is_in_commit = True
        return self

    def _check_unsent(self) -> None:
        if self._request.id:
            raise RuntimeError("the commit was sent, and cannot change any more")

    def _sending(self) -> concurrent.futures.Future[Committed]:
        self._request.id = self._request.id or secrets.token_bytes(16)
        tracing, publishes = self._core.tracing, self._request.publishes
        spans = [tracing.send(one.address, one.message) for one in publishes] if tracing else []
        return self._core.submit(self._run(spans))

    # The next methods run on the client's thread.

    async def _run(self, spans: list[Callable[[MillraceError | None], None]]) -> Committed:
        if self._is_sending:
            raise RuntimeError("the commit is being sent already")
        self._is_sending, start = True, time.monotonic()
        self._set_doubt(self._doubt_since)
        failure: MillraceError | None = MillraceError(errors.CLOSED, "cancelled", applied="unknown")
        try:
            reply = await self._core.call(
                "Committer/Commit",
                self._request,
                _wire.CommitResponse,
                self._first_input(),
                on_repeat=lambda error: self._note(error, start),
            )
            failure = None
        except MillraceError as error:
            failure = error
        finally:
            self._is_sending = False
            self._note(failure, start)
            for end in spans:
                end(failure)
        if failure is not None:
            is_later = failure.retryable or failure.reason in _BLOCKED
            inputs: list[Delivery | Event] = [*self._deliveries, *self._events]
            for one in inputs:
                one._may_commit_later = is_later
            if self._is_passed(failure):
                self._events[0]._is_committed = True
            raise failure.with_applied("no" if self._doubt_since is None else "unknown")
        for delivery in self._deliveries:
            delivery._may_commit_later = False
            delivery._session.committed(delivery)
        for event in self._events:
            event._is_committed = True
        return Committed(reply.duplicate, reply.arrived)

    def _first_input(self) -> tuple[str, int] | None:
        """The queue or partition whose leader gets the commit."""
        if self._deliveries:
            return self._deliveries[0]._session.address, 0
        return next(((one.topic, one.partition) for one in self._request.cursors.cursors), None)

    def _is_passed(self, error: MillraceError) -> bool:
        """True if an earlier commit has moved the cursor past the only message of this one."""
        is_stale = error.reason == "STALE_DELIVERY" and error.metadata.get("part") == "cursors"
        return is_stale and len(self._events) == 1

    def _note(self, error: MillraceError | None, start: float) -> None:
        """Prepares the request for the attempt after one with this result."""
        if error is not None and error.metadata.get("outcome") == "refused":
            # The refusal is final for the id.
            self._request.id = secrets.token_bytes(16)
            self._set_doubt(None)
        elif error is None or (error.applied != "no" and error.reason != "UNIMPLEMENTED"):
            self._set_doubt(self._doubt_since or start)
        else:
            self._set_doubt(self._doubt_since)

    def _set_doubt(self, since: float | None) -> None:
        self._doubt_since = since
        self._request.ClearField("age")
        if since is not None:
            _wire.set_seconds(self._request.age, time.monotonic() - since)
