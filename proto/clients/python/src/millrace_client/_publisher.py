"""Publishes over one stream at a time. Repeats unanswered batches with the same numbers."""

import asyncio
import concurrent.futures
import contextlib
import os
import threading
import time
from collections import deque
from typing import Any, Literal

import google_crc32c

from . import _level, _wire, errors
from ._backoff import Backoff, wait_until
from ._core import Core, Outcome, TracedOutcome
from ._refusals import Refusals
from ._stream import Stream
from .errors import MillraceError
from .message import Receipt, key_of

_ROOM_BYTES = 16 << 20
"""Size of the buffer for messages without an answer. `send` waits while it is full."""
_ITEM_COST_BYTES = 256
"""Estimated overhead of a message in this buffer."""
_FRAME_MESSAGES_MAX = 10_000
_FRAME_BATCHES_MAX = 256
_FRAME_BYTES_MAX = 1 << 20
_FRAMES_IN_FLIGHT_MAX = 64
_ALONE_BYTES = 64 << 10
"""A message of at least this size gets its own batch, as a broker refuses whole batches."""
_IDLE_SECONDS = 10.0
"""Time for which a stream without messages stays open."""

_DURABILITY: dict[int, Literal["synced", "replicated", "received"]] = {
    1: "synced",
    2: "received",
    3: "replicated",
}


class _Item:
    """A message without an answer."""

    __slots__ = ("alone", "index", "is_given_up", "key", "named", "outcome", "record", "since")

    def __init__(self, message: Any, outcome: Outcome[Receipt], *, has_place: bool) -> None:
        body: bytes = message.SerializeToString()
        self.record = _varint(len(body)) + body
        self.key = None if has_place else key_of(message)
        """Determines the partition, unless the publisher has a fixed one."""
        self.named = bool(message.dedup_id)
        """Has a dedup id. Repeats are recognised by it, not by the number of the batch."""
        self.alone = self.named or len(body) >= _ALONE_BYTES
        self.index = 0
        self.is_given_up = False
        self.outcome = outcome
        self.since = time.monotonic()


class _Batch:
    """Messages that are stored either all or not at all. The number identifies repeats."""

    __slots__ = ("attempted", "items", "number", "sent_at")

    def __init__(self, items: list[_Item], number: int) -> None:
        self.items = items
        self.number = number
        self.sent_at = time.monotonic()
        self.attempted = False
        """Whether an earlier attempt has an unknown outcome."""

    def size(self) -> int:
        return sum(len(item.record) for item in self.items)

    def is_given_up(self) -> bool:
        return all(item.is_given_up for item in self.items)


class Publisher:
    """Publishes to one address. Its public methods may be called from any thread."""

    def __init__(
        self, core: Core, address: str, timeout: float, partition: int | None = None
    ) -> None:
        self.address = address
        self.refusals: Refusals | None = None
        """None if each caller learns of its own refusal, so that `flush` reports none."""
        self._partition = partition
        self._core = core
        self._timeout = timeout
        # These are shared between threads, and protected by the lock.
        self._lock = threading.Lock()
        self._inbox: deque[_Item] = deque()
        self._is_woken = False
        self._is_drop_due = False
        self._added = 0
        self._room = _ROOM_BYTES
        self._blocked: deque[concurrent.futures.Future[None]] = deque()
        # These are used only by the client's thread.
        self._changed: asyncio.Event | None = None
        self._task: asyncio.Task[None] | None = None
        self._waiting: deque[_Item] = deque()
        self._again: list[_Batch] = []
        self._sent: dict[int, list[_Batch]] = {}
        self._producer = os.urandom(16)
        self._number = 0
        self._undecided: set[int] = set()
        self._credit = [0, 0]
        self._draining = False
        self._refusal: MillraceError | None = None
        """The first transient refusal on the stream. Later ones only keep the order."""
        self._has_decided = False
        self._idle: list[concurrent.futures.Future[None]] = []

    # The next methods may be called from any thread.

    def add(self, message: Any) -> Outcome[Receipt]:
        """Adds a message to the buffer, even if that has no room left."""
        return self._add(message).outcome

    def call(self, message: Any) -> concurrent.futures.Future[Receipt]:
        """Like `add`. Cancelling the future withdraws the message, unless it is on its way."""
        item = self._add(message)

        def ended(future: concurrent.futures.Future[Receipt]) -> None:
            item.is_given_up = future.cancelled()
            if item.is_given_up and not self._is_drop_due:
                self._is_drop_due = True
                # A client that is closed sends nothing any more.
                with contextlib.suppress(MillraceError):
                    self._core.call_soon(self._drop_given_up)

        future = item.outcome._future()
        future.add_done_callback(ended)
        return future

    def _add(self, message: Any) -> _Item:
        outcome: Outcome[Receipt]
        if self._core.tracing is None:
            outcome = Outcome(self._core)
        else:
            outcome = TracedOutcome(self._core, self._core.tracing.send(self.address, message))
        item = _Item(message, outcome, has_place=self._partition is not None)
        with self._lock:
            self._room -= len(item.record) + _ITEM_COST_BYTES
            item.index, self._added = self._added, self._added + 1
            self._inbox.append(item)
            is_woken, self._is_woken = self._is_woken, True
        if not is_woken:
            self._core.call_soon(self._take)
        return item

    def obstacle(self, message: Any) -> concurrent.futures.Future[None] | None:
        """Returns a future to wait for before the message is added; None if it can be added now."""
        if self._core.routing.feature_level < _level.FIELDS_LEVEL:
            field = _level.newer_field(message) if self._partition is None else "ignore_keys"
            if field is not None:
                return self._core.submit(_level.require(self._core, field))
        if self._room > 0:
            return None
        with self._lock:
            if self._room > 0:
                return None
            future: concurrent.futures.Future[None] = concurrent.futures.Future()
            self._blocked.append(future)
            return future

    def flush(self) -> concurrent.futures.Future[None]:
        """Waits for all answers. Fails if some messages were refused since the last flush."""
        future: concurrent.futures.Future[None] = concurrent.futures.Future()
        self._core.call_soon(self._flush, future)
        return future

    # The next methods run on the client's thread.

    def _flush(self, future: concurrent.futures.Future[None]) -> None:
        self._take()
        self._idle.append(future)
        self._tell_idle()

    def _take(self) -> None:
        with self._lock:
            self._is_woken = False
            items, self._inbox = self._inbox, deque()
        self._waiting.extend(items)
        if self._task is None and self._waiting:
            self._changed = asyncio.Event()
            self._task = asyncio.get_running_loop().create_task(self._run())
        if self._changed is not None:
            self._changed.set()

    def _drop_given_up(self) -> None:
        """A batch that was sent before cannot change, so it is dropped only as a whole."""
        self._is_drop_due = False
        self._take()
        error = MillraceError(errors.CLOSED, "the caller has given up")
        again, self._again = self._again, []
        for batch in again:
            if batch.is_given_up():
                self._refused(batch, error)
            else:
                self._again.append(batch)
        waiting, self._waiting = self._waiting, deque()
        for item in waiting:
            if item.is_given_up:
                self._fail([item], error)
            else:
                self._waiting.append(item)
        self._tell_idle()

    def _has_work(self) -> bool:
        return bool(self._waiting or self._again or self._sent)

    async def _run(self) -> None:
        """Sends messages until all are answered, and keeps the stream for a while after that."""
        backoff = Backoff()
        try:
            while self._has_work():
                stream, error = await self._attempt()
                if self._has_decided:
                    backoff.reset()
                self._lost(error)
                self._drop_given_up()
                is_renewed = stream is not None and stream.is_outdated and error is None
                if self._has_work() and stream is not None and not is_renewed:
                    refusal = self._refusal or error
                    pause = max(backoff.delay(), (refusal and refusal.retry_after) or 0.0)
                    await self._core.routing.pause(stream.route, pause)
        finally:
            self._task, self._changed = None, None
            self._tell_idle()

    async def _attempt(self) -> tuple[Stream | None, MillraceError | None]:
        """Publishes over one stream until that ends. Returns the stream and its error."""
        self._credit, self._draining = [0, 0], False
        self._refusal, self._has_decided = None, False
        stream, error = None, None
        routing = self._core.routing
        try:
            stream = await routing.open(
                "Publisher/PublishStream",
                _wire.PublishFrame,
                _wire.PublishReply,
                about=(self.address, self._partition or 0),
            )
            await self._serve(stream)
        except MillraceError as failure:
            error = failure
        except Exception as failure:  # a message must never wait for nothing
            error = MillraceError("PROTOCOL", repr(failure), applied="unknown")
        finally:
            if stream is not None:
                # After a refusal, the broker ends the stream with NOT_LEADER, whatever the cause.
                is_cut = error is None or error.reason == "NOT_LEADER"
                cause = (self._refusal or error) if is_cut else error
                routing.ended(stream, cause, is_left=self._draining)
        return stream, error

    async def _serve(self, stream: Stream) -> None:
        """Sends messages on a stream until that ends."""
        sequence = 0
        assert self._changed is not None
        changed = self._changed
        self._hear(await stream.first())
        stream.listen(self._hear, changed)
        loop = asyncio.get_running_loop()
        while not stream.has_ended:
            changed.clear()
            while not stream.is_outdated and (frame := self._frame(sequence + 1)) is not None:
                sequence += 1
                await stream.send(frame)
            if not self._sent and (self._draining or stream.is_outdated):
                return
            self._tell_idle()
            if stream.has_ended:
                break
            if self._has_work():
                await changed.wait()
                continue
            end = loop.time() + _IDLE_SECONDS
            await wait_until(changed, end)
            if loop.time() >= end and not self._has_work():
                return
        if stream.error is not None:
            raise stream.error

    def _hear(self, reply: Any) -> None:
        kind = reply.WhichOneof("reply") if reply is not None else None
        if kind == "credit":
            self._credit[0] += reply.credit.messages
            self._credit[1] += reply.credit.bytes
        elif kind == "drain":
            self._draining = True
        elif kind == "decision":
            self._has_decided = True
            batches = self._sent.pop(reply.decision.sequence, [])
            for batch, result in zip(batches, reply.decision.results, strict=True):
                self._judge(batch, result)

    def _frame(self, sequence: int) -> Any:
        """Creates the next frame; None if no messages wait, or no credit is left."""
        if self._draining or len(self._sent) >= _FRAMES_IN_FLIGHT_MAX:
            return None
        batches = self._old_batches() if self._again else self._new_batches()
        if not batches:
            return None
        frame = _wire.PublishFrame(sequence=sequence, address=self.address)
        if self._partition is not None:
            frame.partition, frame.ignore_keys = self._partition, True
        floor = min(self._undecided)
        for batch in batches:
            records = b"".join(item.record for item in batch.items)
            wire = frame.batches.add(
                count=len(batch.items), crc32c=google_crc32c.value(records), records=records
            )
            if not batch.items[0].named:
                wire.producer.id = self._producer
                wire.producer.sequence = batch.number
                wire.producer.floor = floor
                if batch.attempted:
                    wire.age_ms = int((time.monotonic() - batch.sent_at) * 1000)
        self._sent[sequence] = batches
        return frame

    def _old_batches(self) -> list[_Batch]:
        batches: list[_Batch] = []
        size = 0
        while self._again and len(batches) < _FRAME_BATCHES_MAX:
            cost = self._again[0].size()
            if (batches and size + cost > _FRAME_BYTES_MAX) or not self._pay(
                len(self._again[0].items), cost
            ):
                break
            size += cost
            batches.append(self._again.pop(0))
        return batches

    def _new_batches(self) -> list[_Batch]:
        batches: list[_Batch] = []
        open_batches: dict[bytes | None, _Batch] = {}
        count = size = 0
        while self._waiting and count < _FRAME_MESSAGES_MAX:
            item = self._waiting[0]
            length = len(item.record)
            batch = None if item.alone else open_batches.get(item.key)
            if (
                (count and size + length > _FRAME_BYTES_MAX)
                or (batch is None and len(batches) == _FRAME_BATCHES_MAX)
                or not self._pay(1, length)
            ):
                break
            self._waiting.popleft()
            count, size = count + 1, size + length
            if batch is not None:
                batch.items.append(item)
                continue
            batch = _Batch([item], self._number)
            self._undecided.add(self._number)
            self._number += 1
            batches.append(batch)
            if item.alone:
                # Later messages with this key must not join an earlier batch.
                open_batches.pop(item.key, None)
            else:
                open_batches[item.key] = batch
        return batches

    def _pay(self, messages: int, size: int) -> bool:
        if self._credit[0] < messages or self._credit[1] < size:
            return False
        self._credit[0] -= messages
        self._credit[1] -= size
        return True

    def _judge(self, batch: _Batch, result: Any) -> None:
        if result.WhichOneof("outcome") == "acknowledged":
            self._acknowledged(batch, result.acknowledged)
            return
        error = errors.from_wire(result.refused)
        if error.passes() and time.monotonic() - batch.items[0].since < self._timeout:
            # Send nothing more on this stream, so that later messages cannot overtake this batch.
            self._draining = True
            self._refusal = self._refusal or error
            batch.attempted = batch.attempted or error.applied != "no"
            self._put_back([batch])
        elif error.is_at_fault() and len(batch.items) > 1 and not batch.attempted:
            # Only some of the messages are invalid. Send each one alone to find them.
            self._undecided.discard(batch.number)
            for item in reversed(batch.items):
                item.alone = True
                self._waiting.appendleft(item)
        else:
            self._refused(batch, error)

    def _acknowledged(self, batch: _Batch, ack: Any) -> None:
        self._undecided.discard(batch.number)
        first = ack.offsets.first if ack.HasField("offsets") else None
        durability = _DURABILITY.get(ack.durability, "received")
        for place, item in enumerate(batch.items):
            offset = None if first is None else first + place
            receipt = Receipt(
                ack.partition, offset, durability, ack.replicas, ack.duplicate, self.address
            )
            item.outcome.decide(receipt)
        self._free(batch.items)

    def _refused(self, batch: _Batch, error: MillraceError) -> None:
        self._undecided.discard(batch.number)
        self._fail(batch.items, error.with_applied("unknown") if batch.attempted else error)

    def _fail(self, items: list[_Item], error: MillraceError) -> None:
        for item in items:
            item.outcome.decide(None, error)
            if self.refusals is not None:
                self.refusals.add(item.index, item.record, error)
        self._free(items)

    def _free(self, items: list[_Item]) -> None:
        with self._lock:
            self._room += sum(len(item.record) + _ITEM_COST_BYTES for item in items)
            free, self._blocked = (
                (self._blocked, deque()) if self._room > 0 else ((), self._blocked)
            )
        for future in free:
            if future.set_running_or_notify_cancel():
                future.set_result(None)

    def _put_back(self, batches: list[_Batch]) -> None:
        self._again = sorted([*self._again, *batches], key=lambda batch: batch.number)

    def _lost(self, error: MillraceError | None) -> None:
        """Prepares unanswered messages for the next stream, or fails them."""
        sent = [batch for batches in self._sent.values() for batch in batches]
        self._sent.clear()
        if error is not None and not error.passes():
            for batch in [*sent, *self._again]:
                self._refused(batch, error)
            self._again.clear()
            self._fail(list(self._waiting), error)
            self._waiting.clear()
            return
        # A server that ends a stream without an error has not stored the unanswered batches.
        for batch in sent:
            batch.attempted = batch.attempted or error is None or error.applied != "no"
        self._put_back(sent)
        if error is None:
            return
        late = time.monotonic() - self._timeout
        while self._again and self._again[0].items[0].since < late:
            self._refused(self._again.pop(0), error.with_applied("no"))
        while self._waiting and self._waiting[0].since < late:
            self._fail([self._waiting.popleft()], error.with_applied("no"))

    def _tell_idle(self) -> None:
        if not self._idle or self._inbox or self._waiting or self._again:
            return
        if not all(batch.is_given_up() for batches in self._sent.values() for batch in batches):
            return
        idle = [future for future in self._idle if future.set_running_or_notify_cancel()]
        self._idle, error = [], None
        if idle and self.refusals is not None:
            error, self.refusals = self.refusals.error(), Refusals()
        for future in idle:
            if error is not None:
                future.set_exception(error)
            else:
                future.set_result(None)


def _varint(value: int) -> bytes:
    encoded = bytearray()
    while value > 127:
        encoded.append(value & 127 | 128)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)
