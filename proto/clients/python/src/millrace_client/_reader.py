"""Reads a topic. After a lost connection, each partition continues at its last offset."""

import asyncio
import contextlib
import logging
from datetime import datetime
from typing import Any, Literal

from . import _wire, errors
from ._backoff import Backoff
from ._core import Core
from ._mailbox import Mailbox
from ._stream import Stream
from .errors import MillraceError
from .message import Event

log = logging.getLogger("millrace_client")

type Position = Literal["earliest", "latest"] | int | datetime
"""Where reading starts: at an end of the topic, at an offset, or at a time of storage."""

AHEAD_MESSAGES = 1_024
AHEAD_BYTES = 8 << 20


class Reading:
    """Fills a mailbox with the messages of a topic."""

    def __init__(
        self, core: Core, address: str, start: Position, partition: int | None, follow: bool
    ) -> None:
        # Fails now if the position is none.
        set_position(getattr(_wire.ReadRequest(), "from"), start)
        self.mailbox: Mailbox[Event] = Mailbox(self._wake)
        self._core = core
        self._address = address
        self._start = start
        self._partition = partition
        self._follow = follow
        self._next: dict[int, int] = {}
        self._topic_id = ""
        self._ends: dict[int, int] = {}
        self._changed: asyncio.Event | None = None
        self._task: asyncio.Task[None] | None = None
        self._expected = 0
        self._owed_bytes = 0
        self._pong_due = False

    def start(self) -> None:
        """Starts reading. May be called from any thread."""
        self._core.call_soon(self._begin)

    def stop(self) -> None:
        """Stops reading. May be called from any thread."""
        # If the client is closed already, it has ended the reader.
        with contextlib.suppress(MillraceError):
            self._core.call_soon(self._cancel)

    def _wake(self) -> None:
        self._core.call_soon(self._woken)

    # The next methods run on the client's thread.

    def _begin(self) -> None:
        self._changed = asyncio.Event()
        self._task = asyncio.get_running_loop().create_task(self._run())

    def _cancel(self) -> None:
        if self._task is not None:
            self._task.cancel()

    def _woken(self) -> None:
        if self._changed is not None:
            self._changed.set()

    async def _run(self) -> None:
        end: BaseException = EOFError()
        backoff = Backoff()
        try:
            if not self._follow:
                await self._find_ends()
            while not self._is_at_end():
                stream, error = await self._attempt()
                if error is not None and not error.passes():
                    raise error
                if stream.has_answered:
                    backoff.reset()
                if not self._is_at_end() and (error is not None or not stream.is_outdated):
                    await self._core.routing.pause(stream.route, backoff.delay())
        except MillraceError as error:
            end = error
        except asyncio.CancelledError:
            end = MillraceError(errors.CLOSED, "the reader is closed")
        except Exception as error:  # a taker must never wait for nothing
            end = MillraceError("PROTOCOL", repr(error), applied="unknown")
        finally:
            self.mailbox.end(end)

    async def _attempt(self) -> tuple[Stream, MillraceError | None]:
        """Reads over one stream until that ends. Returns the stream and its error."""
        error = None
        routing = self._core.routing
        # The leader of the first partition forwards those that other nodes lead.
        stream = await routing.open(
            "StreamReader/Subscribe",
            _wire.SubscribeFrame,
            _wire.SubscribeReply,
            about=(self._address, self._partition or 0),
        )
        try:
            await self._serve(stream)
        except MillraceError as failure:
            error = failure
        finally:
            routing.ended(stream, error)
        return stream, error

    async def _find_ends(self) -> None:
        """Asks for the end of each partition, where a reader stops that does not follow."""
        if self._partition is None:
            request = _wire.LocateRequest(addresses=[self._address])
            answer = await self._core.call("Routing/Locate", request, _wire.LocateResponse)
            (located,) = answer.located
            if located.HasField("refused"):
                raise errors.from_wire(located.refused)
            partitions = range(len(located.shards))
        else:
            partitions = range(self._partition, self._partition + 1)
        for partition in partitions:
            request = _wire.ReadRequest(
                address=self._address, partition=partition, messages_max=1, bytes_max=1
            )
            set_position(getattr(request, "from"), self._start)
            answer = await self._core.call(
                "StreamReader/Read", request, _wire.ReadResponse, about=(self._address, partition)
            )
            first = answer.messages[0].offset if answer.messages else answer.next
            self._next[partition] = first
            self._ends[partition] = answer.available.end

    def _is_at_end(self) -> bool:
        if self._follow:
            return False
        return all(self._next[partition] >= end for partition, end in self._ends.items())

    def _opening(self) -> Any:
        frame = _wire.SubscribeFrame()
        frame.open.address = self._address
        frame.open.topic_id = self._topic_id
        frame.open.all_partitions = self._follow and self._partition is None
        set_position(getattr(frame.open, "from"), self._start)
        for partition, offset in self._next.items():
            start = frame.open.partitions.add(partition=partition)
            set_position(getattr(start, "from"), offset)
        if self._partition is not None and not self._next:
            start = frame.open.partitions.add(partition=self._partition)
            set_position(getattr(start, "from"), self._start)
        self._expected = AHEAD_MESSAGES
        self._owed_bytes = 0
        frame.open.credit.messages = AHEAD_MESSAGES
        frame.open.credit.bytes = AHEAD_BYTES
        return frame

    async def _serve(self, stream: Stream) -> None:
        assert self._changed is not None
        changed = self._changed
        await stream.send(self._opening())
        self._hear(await stream.first())
        stream.listen(self._hear, changed)
        while not (stream.has_ended or stream.is_outdated or self._is_at_end()):
            changed.clear()
            while (frame := self._frame()) is not None:
                await stream.send(frame)
            if not stream.has_ended and not self._is_at_end():
                await changed.wait()
        if stream.error is not None:
            raise stream.error

    def _frame(self) -> Any:
        frame = _wire.SubscribeFrame()
        if self._pong_due:
            self._pong_due = False
            frame.pong.SetInParent()
            return frame
        ahead = len(self.mailbox) + self._expected
        self.mailbox.low = AHEAD_MESSAGES // 2
        if ahead * 2 > AHEAD_MESSAGES and self._owed_bytes * 2 < AHEAD_BYTES:
            return None
        frame.credit.messages = max(AHEAD_MESSAGES - ahead, 0)
        frame.credit.bytes, self._owed_bytes = self._owed_bytes, 0
        self._expected += frame.credit.messages
        return frame if frame.credit.messages or frame.credit.bytes else None

    def _hear(self, reply: Any) -> None:
        kind = reply.WhichOneof("reply") if reply is not None else None
        if kind == "opened":
            self._topic_id = reply.opened.topic_id
            for partition in reply.opened.partitions:
                self._next.setdefault(partition.partition, partition.start)
        elif kind == "messages":
            events = []
            for stored in reply.messages.messages:
                self._expected = max(self._expected - 1, 0)
                self._owed_bytes += stored.ByteSize()
                if stored.offset < self._next.get(stored.partition, 0):
                    continue
                self._next[stored.partition] = stored.offset + 1
                if self._follow or stored.offset < self._ends[stored.partition]:
                    events.append(Event(stored))
            self.mailbox.put(events)
        elif kind == "gap":
            gap = reply.gap
            log_gap(self._address, gap)
            self._next[gap.partition] = max(self._next.get(gap.partition, 0), gap.missing.end)
        elif kind == "ping":
            self._pong_due = True


def log_gap(address: str, gap: Any) -> None:
    """Reports offsets without messages."""
    log.warning(
        "%s: retention or a restore removed the unread offsets %d to %d of partition %d",
        address,
        gap.missing.first,
        gap.missing.end - 1,
        gap.partition,
    )


def set_position(wire: Any, position: Position) -> None:
    """Sets a position of the protocol."""
    if position == "earliest":
        wire.earliest.SetInParent()
    elif position == "latest":
        wire.latest.SetInParent()
    elif isinstance(position, datetime):
        _wire.set_time(wire.time, position)
    elif isinstance(position, int) and position >= 0:
        wire.offset = position
    else:
        raise ValueError(f"start {position!r}: earliest, latest, an offset or a datetime")
