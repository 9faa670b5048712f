"""Reads a topic as a member of a consumer group.

A message is committed only after its handler has succeeded, and a partition is released only while
no handler of it runs. Handlers run elsewhere, so the member answers pings while they block.
"""

import asyncio
import concurrent.futures
import contextlib
import functools
import logging
import math
import time
from collections.abc import Callable
from typing import Any

from . import _level, _wire, errors
from ._backoff import REFUSAL_PAUSE_SECONDS, Backoff, wait_until
from ._core import Core
from ._delivery import NOT_COMMITTED
from ._group import GroupSettings
from ._held import HeldPartitions, Partition
from ._reader import log_gap
from ._stream import Stream
from .errors import MillraceError
from .message import Event

log = logging.getLogger("millrace_client")

Done = Callable[[BaseException | None], None]
"""Takes the result of a handler, on any thread."""
Launch = Callable[[Event, Done], Callable[[], object]]
"""Begins a handler outside of the client's thread. Returns a function that cancels it."""

_COMMIT_SECONDS = 0.05
"""Time for which a commit waits for more handled messages, unless there are `_COMMIT_MESSAGES`."""
_COMMIT_MESSAGES = 64
_PAUSE_SECONDS = (0.1, 10.0)
"""Pause after a failure. It doubles with each further failure of the message."""
_LAST_SECONDS = 1.0
"""Time that handlers have after they were cancelled."""
_LEAVE_SECONDS = 5.0
"""Time limit for the last commit and for leaving the group."""


class Member:
    """One call of `read_group`."""

    def __init__(self, core: Core, settings: GroupSettings, launch: Launch) -> None:
        self._core = core
        self._settings = settings
        self._address: str = settings.opening.open.address
        self._launch = launch
        self._held = HeldPartitions()
        self._running: dict[Partition, Callable[[], object]] = {}
        self._changed = asyncio.Event()
        self._finishing = asyncio.Event()
        self._idle = asyncio.Event()
        self._live_until = 0.0
        """Until then, the stream shows that the member is in its group; 0 without a stream."""
        self._commit_at = math.inf
        self._handled = 0
        """Number of messages since the last commit."""
        self._attempts = 0
        self._is_stopped = False
        self._is_pinged = False
        self._is_cancelled = False
        self._is_leaving = False
        self._failure: MillraceError | None = None

    def start(self) -> concurrent.futures.Future[None]:
        """Begins to read. The future completes when the member has left."""
        return self._core.submit(self._run())

    def stop(self) -> None:
        """Begins no further handler, and then leaves. May be called from any thread."""
        self._is_stopped = True
        self._call_soon(self._finishing.set)

    def _call_soon(self, function: Callable[..., object], *arguments: object) -> None:
        # If the client is closed already, it has ended the member.
        with contextlib.suppress(MillraceError):
            self._core.call_soon(function, *arguments)

    # The next methods run on the client's thread.

    async def _run(self) -> None:
        link = asyncio.ensure_future(self._link())
        try:
            await self._finishing.wait()
            await self._await_handlers(self._settings.grace)
            self._cancel_handlers()
            await self._await_handlers(_LAST_SECONDS)
            self._is_leaving = True
            self._changed.set()
            if self._attempts > 0:
                await asyncio.wait([link], timeout=_LEAVE_SECONDS)
        except asyncio.CancelledError:
            self._finish(MillraceError(errors.CLOSED, "the client is closed"))
            self._cancel_handlers()
        link.cancel()
        if self._failure is not None:
            raise self._failure

    async def _await_handlers(self, seconds: float) -> None:
        if self._running:
            self._idle.clear()
            await wait_until(self._idle, time.monotonic() + seconds)

    def _cancel_handlers(self) -> None:
        self._is_cancelled = True
        for cancel in self._running.values():
            cancel()

    def _finish(self, failure: MillraceError) -> None:
        self._failure = self._failure or failure
        self._is_stopped = True
        self._finishing.set()

    async def _link(self) -> None:
        """Opens one stream after the other, until the member has left or an error is final."""
        try:
            await _level.wait_for(self._core, "a consumer group", _level.GROUPS_LEVEL)
            backoff = Backoff()
            while not await self._attempt(backoff):
                pass
        except MillraceError as error:
            self._finish(error)
        except Exception as error:  # the caller must never wait for nothing
            self._finish(MillraceError("PROTOCOL", repr(error), applied="unknown"))

    async def _attempt(self, backoff: Backoff) -> bool:
        """Uses one stream until it ends. Returns whether the member has left."""
        error, routing = None, self._core.routing
        # The leader of the first partition forwards those that other nodes lead.
        stream = await routing.open(
            "StreamReader/Subscribe",
            _wire.SubscribeFrame,
            _wire.SubscribeReply,
            about=(self._address, 0),
        )
        try:
            if await self._serve(stream):
                return True
        except MillraceError as failure:
            error = failure
        finally:
            self._live_until, self._is_pinged = 0.0, False
            routing.ended(stream, error)
        if error is not None and _is_final(error):
            raise error
        if stream.has_answered:
            backoff.reset()
        if error is not None or not stream.is_outdated:
            after = 0.0 if error is None else error.retry_after or 0.0
            await routing.pause(stream.route, max(backoff.delay(), after))
        return False

    async def _serve(self, stream: Stream) -> bool:
        self._attempts += 1
        held = self._held.drop_waiting()
        opening = _wire.SubscribeFrame(open={"attempt": self._attempts, "held": held})
        opening.MergeFrom(self._settings.opening)
        await stream.send(opening)
        self._hear(await stream.first())
        self._commit_at = 0.0
        hearing = stream.listen(self._hear, self._changed)
        while not (stream.has_ended or stream.is_outdated):
            if time.monotonic() >= self._live_until:
                raise _silent()
            self._changed.clear()
            if (frame := self._frame()) is None:
                await wait_until(self._changed, min(self._live_until, self._commit_at))
                continue
            await stream.send(frame)
            if frame.HasField("leave"):
                await hearing
                if stream.error is None:
                    return True
        if stream.error is not None:
            raise stream.error
        return False

    def _hear(self, reply: Any) -> None:
        now = time.monotonic()
        if 0.0 < self._live_until <= now:
            # The reply has waited for a suspended process.
            raise _silent()
        self._live_until = now + self._settings.silence
        kind = reply.WhichOneof("reply") if reply is not None else None
        if kind == "assigned":
            self._held.assign(reply.assigned)
        elif kind == "revoke":
            self._held.revoke(reply.revoke.partition)
        elif kind == "messages":
            for stored in reply.messages.messages:
                self._held.add(Event(stored))
        elif kind == "ping":
            self._is_pinged = True
        elif kind == "gap":
            log_gap(self._address, reply.gap)
        self._begin_handlers()

    def _frame(self) -> Any:
        if (released := self._held.release()) is not None:
            return _wire.SubscribeFrame(released=released)
        if self._is_pinged:
            self._is_pinged = False
            return _wire.SubscribeFrame(pong={})
        if self._is_leaving or self._commit_at <= time.monotonic():
            self._commit_at, self._handled = math.inf, 0
            if cursors := self._held.commit():
                return _wire.SubscribeFrame(commit={"cursors": cursors})
        return _wire.SubscribeFrame(leave={}) if self._is_leaving else None

    def _begin_handlers(self) -> None:
        while len(self._running) < self._settings.concurrency and not self._is_stopped:
            # A process that was suspended may have lost its partitions.
            if time.monotonic() >= self._live_until or (turn := self._held.begin()) is None:
                return
            partition, event = turn
            event._member, event._epoch = self._settings.opening.open, partition.epoch
            event._is_in_commit = event._may_commit_later = False
            done = functools.partial(self._call_soon, self._settle, partition)
            self._running[partition] = self._launch(event, done)

    def _settle(self, partition: Partition, error: BaseException | None) -> None:
        del self._running[partition]
        partition.is_running = False
        if not self._running:
            self._idle.set()
        self._changed.set()
        if self._is_cancelled:
            # The result of a handler that was interrupted says nothing about the message.
            return
        event = partition.begun
        assert event is not None
        if error is not None and event._is_committed:
            log.error("a handler of %s failed after its commit", self._address, exc_info=error)
            error = None
        elif error is None and event._is_in_commit and not event._is_committed:
            error = RuntimeError(NOT_COMMITTED)
        if error is None:
            self._held.succeed(partition)
            self._handled += 1
            # The broker sends more only after a commit.
            is_due = not partition.waiting or self._handled >= _COMMIT_MESSAGES
            due = 0.0 if is_due else time.monotonic() + _COMMIT_SECONDS
            self._commit_at = min(self._commit_at, due)
        elif event._may_commit_later:
            log.warning("a message of %s waits for its commit: %s", self._address, error)
            self._pause(partition, REFUSAL_PAUSE_SECONDS)
        else:
            self._repeat(partition, error)
        self._begin_handlers()

    def _repeat(self, partition: Partition, error: BaseException) -> None:
        """Gives a failed message another turn after a pause, or ends the call."""
        offset = partition.next() - 1
        place = f"offset {offset} of partition {partition.number}"
        log.error("a message of %s failed: %s", self._address, place, exc_info=error)
        first, longest = _PAUSE_SECONDS
        pause = min(first * 2 ** min(partition.failures, 10), longest)
        partition.failures += 1
        if partition.failures == self._settings.attempts_max:
            text = f"the handler has failed {partition.failures} times with {place}: {error!r}"
            facts = {"partition": str(partition.number), "offset": str(offset)}
            failure = MillraceError(errors.HANDLER_FAILED, text, metadata=facts)
            failure.__cause__ = error
            self._finish(failure)
            return
        self._pause(partition, pause)

    def _pause(self, partition: Partition, seconds: float) -> None:
        partition.is_paused = True
        asyncio.get_running_loop().call_later(seconds, self._resume, partition)

    def _resume(self, partition: Partition) -> None:
        partition.is_paused = False
        self._held.queue(partition)
        self._begin_handlers()


def _is_final(error: MillraceError) -> bool:
    """Whether another stream cannot help. A member that was removed joins with the next one."""
    return not (error.passes() or error.retryable or error.reason == "REVISION_CONFLICT")


def _silent() -> MillraceError:
    return MillraceError(errors.CONNECTION_LOST, "the server is silent", applied="unknown")
