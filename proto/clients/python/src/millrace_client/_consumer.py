"""A consumer's session, which survives lost connections.

The client extends the leases of all messages of the session. A message that the program does not
take from the buffer for half a lease returns to the queue. Settlements of one turn of the event
loop are sent in one frame.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import logging
import math
import threading
import time
from collections import deque
from datetime import datetime
from typing import TYPE_CHECKING, Any

from . import _arguments, _requests, _wire, errors
from ._backoff import REFUSAL_PAUSE_SECONDS, Backoff, wait_until
from ._core import Core, Outcome
from ._mailbox import Mailbox
from ._stream import Stream
from .errors import MillraceError
from .message import Content, Fields, Payload, encode

if TYPE_CHECKING:
    from typing_extensions import Unpack

log = logging.getLogger("millrace_client")

ACCEPT, RELEASE, RETRY, REJECT, EXTEND = 1, 2, 3, 4, 5

_AHEAD_SECONDS = 0.2
"""The buffer has as many messages as the program handles within this time."""
_PREFETCH = (2, 4096)
_WINDOW_BYTES = 16 << 20
_SETTLEMENTS_MAX = 1_000
_OUTCOMES_MAX = 100
_NOTE_BYTES_MAX = 1_024
_SLOW_SECONDS = 300.0
_CLOSE_SECONDS = 5.0


class Delivery(Content):
    """A message that is leased to this client until it is settled.

    `async with delivery:` or `with delivery:` around the work accepts the message at the end. After
    an exception, the message is delivered again.
    """

    __slots__ = (
        "_begun_at",
        "_expires_at",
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
        if delivery.HasField("time_left"):
            self._expires_at = time.monotonic() + _wire.seconds(delivery.time_left)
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
        return self._session.reply(self.reply_to, answer)

    def finish(self, error: BaseException | None) -> bool:
        """Settles the message after its handler has ended. Returns whether the error is handled."""
        if self._is_settled:
            return isinstance(error, (errors.Reject, errors.Retry))
        if error is None:
            self.accept()
        elif isinstance(error, errors.Reject):
            self.reject(str(error))
        elif isinstance(error, errors.Retry):
            self.retry(error.delay, str(error))
        elif isinstance(error, Exception) and self._may_commit_later:
            log.warning("a message of %s waits for its commit: %s", self._session.address, error)
            self.release(REFUSAL_PAUSE_SECONDS)
        elif isinstance(error, Exception):
            log.error("a message of %s failed", self._session.address, exc_info=error)
            self.retry(reason=f"{type(error).__name__}: {error}")
        else:
            # The program ends or the task was cancelled, so this is no failure of the message.
            self.release()
            return False
        return True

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


class _Settlement:
    __slots__ = ("answer", "attempted", "delay", "delivery", "note", "outcome", "tag")

    def __init__(
        self,
        delivery: Delivery,
        outcome: int,
        delay: float | None,
        note: str,
        answer: Outcome[None] | None,
    ) -> None:
        self.delivery = delivery
        self.tag = delivery._tag
        self.outcome = outcome
        self.delay = delay
        self.note = note and note.encode()[:_NOTE_BYTES_MAX].decode(errors="ignore")
        self.answer = answer
        self.attempted = False


class Session:
    """Any thread may use `settle` and the mailbox. Other methods run on the client's thread."""

    def __init__(
        self, core: Core, address: str, *, name: str, limit: int | None, prefetch: int | None
    ) -> None:
        self.address = address
        self.mailbox: Mailbox[Delivery] = Mailbox(self._wake, self._begin)
        self._core = core
        self._name = name
        self._prefetch = prefetch
        self._size = min(_PREFETCH[0], prefetch or _PREFETCH[0])
        self._left = limit
        self._lock = threading.Lock()
        self._inbox: list[_Settlement] = []
        self._expired: list[Delivery] = []
        self._is_woken = False
        self._changed: asyncio.Event | None = None
        self._task: asyncio.Task[None] | None = None
        self._id = b""
        self._held: dict[bytes, Delivery] = {}
        self._begun: list[Delivery] = []
        """Messages taken since the last frame. Only these count as failed if the program dies."""
        self._due: deque[_Settlement] = deque()
        self._sent: dict[int, list[_Settlement]] = {}
        self._sequence = 0
        self._expected = 0
        self._owed_bytes = 0
        self._measured = (time.monotonic(), 0, 0.0)
        self._lease = 30.0
        self._extend_at = 0.0
        self._pong_due = False
        self._draining = False
        self._is_paused = False
        self._is_stopping = False
        self._close_by: float | None = None
        self._closed: list[concurrent.futures.Future[None]] = []

    # The next methods may be called from any thread.

    def start(self) -> None:
        """Starts to request messages."""
        self._core.call_soon(self._start)

    def settle(
        self, delivery: Delivery, outcome: int, delay: float | None, note: str
    ) -> Outcome[None]:
        """Adds a settlement, which is sent in the background."""
        answer: Outcome[None] = Outcome(self._core)
        with self._lock:
            self._inbox.append(_Settlement(delivery, outcome, delay, note, answer))
        self._wake()
        return answer

    def reply(self, address: str, answer: Any) -> Outcome[bool]:
        """Publishes an answer in the background."""
        outcome: Outcome[bool] = Outcome(self._core)
        self._core.submit(_requests.reply(self._core, address, answer, outcome))
        return outcome

    def stop_taking(self) -> concurrent.futures.Future[None]:
        """Releases buffered messages, and ends the session when all others are settled.

        The result does not wait for messages that the program still has.
        """
        future: concurrent.futures.Future[None] = concurrent.futures.Future()
        try:
            self._core.call_soon(self._stop, future)
        except MillraceError:
            # The client was already closed, and the session with it.
            future.set_result(None)
        return future

    def close(self) -> concurrent.futures.Future[None]:
        """Sends settlements, releases all other messages, and ends the session."""
        future: concurrent.futures.Future[None] = concurrent.futures.Future()
        self._core.call_soon(self._close, future)
        return future

    def _begin(self, delivery: Delivery) -> bool:
        """Returns False for a message that has expired in the buffer, and releases it."""
        now = time.monotonic()
        if now >= delivery._expires_at:
            delivery._is_settled = True
            with self._lock:
                self._expired.append(delivery)
            self._wake()
            return False
        delivery._begun_at = now
        self._begun.append(delivery)
        return True

    def _wake(self) -> None:
        if not self._is_woken:
            self._is_woken = True
            self._core.call_soon(self._woken)

    # The next methods run on the client's thread.

    def committed(self, delivery: Delivery) -> None:
        """Forgets a message that a commit has accepted."""
        # An extension that came after the commit has found the lease ended.
        delivery._is_settled, delivery.is_lost = True, False
        self._held.pop(delivery._tag, None)
        self._woken()

    def _start(self) -> None:
        self._changed = asyncio.Event()
        self._task = asyncio.get_running_loop().create_task(self._run())

    def _stop(self, future: concurrent.futures.Future[None]) -> None:
        self._is_stopping = True
        self._give_back(self.mailbox.remove(lambda _since, _delivery: True))
        self._woken()
        self._closed.append(future)
        is_over = self._task is None or self._task.done()
        if is_over or (self._close_by is None and self._in_hand()):
            self._tell_closed()

    def _close(self, future: concurrent.futures.Future[None]) -> None:
        self._close_by = time.monotonic() + _CLOSE_SECONDS
        self._woken()
        self._stop(future)
        self._give_back(self._in_hand())

    def _in_hand(self) -> list[Delivery]:
        return [delivery for delivery in self._held.values() if not delivery._is_settled]

    def _give_back(self, deliveries: list[Delivery]) -> None:
        for delivery in deliveries:
            delivery._is_settled = True
            self._due.append(_Settlement(delivery, RELEASE, None, "", None))

    def _woken(self) -> None:
        self._is_woken = False
        with self._lock:
            inbox, self._inbox = self._inbox, []
            expired, self._expired = self._expired, []
        if self._task is not None and self._task.done():
            for settlement in inbox:
                self._answer(settlement, MillraceError(errors.CLOSED, "the consumer is closed"))
            return
        self._due.extend(inbox)
        self._give_back(expired)
        if self._left is not None:
            self._left += len(expired)
        if self._changed is not None:
            self._changed.set()

    def _is_finished(self) -> bool:
        return self._is_stopping and not (self._held or self._due or self._sent)

    async def _run(self) -> None:
        backoff = Backoff()
        end = MillraceError(errors.CLOSED, "the consumer is closed")
        try:
            while not self._is_finished():
                stream, error = await self._attempt()
                if self._is_finished():
                    return
                has_answered = stream is not None and stream.has_answered
                if has_answered:
                    backoff.reset()
                if error is not None and error.reason == "SESSION_EXPIRED" and self._id:
                    # A delayed request of an earlier stream can end one that was accepted. The
                    # session exists then, and the next attempt tells.
                    if not has_answered:
                        self._forget(error)
                elif stream is None or (error is not None and not error.passes()):
                    end = error or end
                    return
                self._resend()
                if self._close_by is not None and time.monotonic() > self._close_by:
                    return
                if stream is not None and (error is not None or not stream.is_outdated):
                    await self._core.routing.pause(stream.route, backoff.delay())
        except Exception as error:  # a taker must never wait for nothing
            log.exception("the consumer of %s ended", self.address)
            end = MillraceError("PROTOCOL", repr(error), applied="unknown")
        finally:
            self._forget(end)
            self.mailbox.end(end)
            self._tell_closed()

    def _tell_closed(self) -> None:
        closed, self._closed = self._closed, []
        for future in closed:
            if future.set_running_or_notify_cancel():
                future.set_result(None)

    async def _attempt(self) -> tuple[Stream | None, MillraceError | None]:
        """Runs the session on one stream until that ends. Returns the stream and its error."""
        stream, error = None, None
        routing = self._core.routing
        try:
            stream = await routing.open(
                "Consumer/Consume", _wire.ConsumeFrame, _wire.ConsumeReply, about=(self.address, 0)
            )
            await stream.send(self._opening())
            self._hear(await stream.first())
            await self._serve(stream)
        except MillraceError as failure:
            error = failure
        finally:
            if stream is not None:
                routing.ended(stream, error, is_left=self._draining)
        return stream, error

    def _opening(self) -> Any:
        self._expected, self._draining, self._pong_due = 0, False, False
        waiting = sum(delivery._wire.ByteSize() for delivery in self._held.values())
        self._owed_bytes = 0
        frame = _wire.ConsumeFrame()
        frame.open.address = self.address
        frame.open.consumer = self._name
        frame.open.session = self._id
        frame.open.held.extend(self._held)
        self._begun = [delivery for delivery in self._held.values() if delivery._begun_at]
        self._write_begun(frame)
        frame.open.credit.messages = self._ask()
        frame.open.credit.bytes = max(_WINDOW_BYTES - waiting, 1 << 20)
        return frame

    async def _serve(self, stream: Stream) -> None:
        assert self._changed is not None
        changed = self._changed
        hearing = stream.listen(self._hear, changed)
        while not (stream.has_ended or stream.is_outdated):
            changed.clear()
            self._keep_leases()
            while (frame := self._frame()) is not None:
                self._write_begun(frame)
                await stream.send(frame)
            if self._is_finished():
                await self._say_goodbye(stream, hearing)
                return
            if self._draining and not self._held:
                # Without messages, the server does not have to wait for this client.
                await stream.finish()
            if not stream.has_ended:
                await wait_until(changed, self._extend_at)
        if stream.error is not None:
            raise stream.error

    async def _say_goodbye(self, stream: Stream, hearing: asyncio.Task[None]) -> None:
        frame = _wire.ConsumeFrame()
        frame.close.SetInParent()
        await stream.send(frame)
        await stream.finish()
        # If this takes too long, the server ends the session after its time to live.
        await asyncio.wait([hearing], timeout=_CLOSE_SECONDS)

    def _frame(self) -> Any:
        """Returns the next frame to send; None if there is none."""
        frame = _wire.ConsumeFrame()
        if self._due:
            self._write_settlements(frame.settle)
            return frame
        if self._pong_due:
            self._pong_due = False
            frame.pong.SetInParent()
            return frame
        messages = 0 if self._is_stopping or self._draining else self._ask()
        if messages or self._owed_bytes > _WINDOW_BYTES // 2:
            frame.credit.messages = messages
            frame.credit.bytes, self._owed_bytes = self._owed_bytes, 0
            return frame
        return None

    def _write_begun(self, frame: Any) -> None:
        begun, self._begun = self._begun, []
        frame.begun.extend(one._tag for one in begun if not one._is_settled)

    def _ask(self) -> int:
        """Returns the number of messages to request now, and counts them as expected."""
        self._adjust()
        if self._is_paused and not self.mailbox.is_wanted:
            return 0
        self._is_paused = False
        ahead = len(self.mailbox) + self._expected
        self.mailbox.low = self._size // 2
        if ahead * 2 > self._size:
            return 0
        messages = self._size - ahead
        if self._left is not None:
            messages = min(messages, self._left)
            self._left -= messages
        self._expected += messages
        return messages

    def _adjust(self) -> None:
        """Adapts the size of the buffer to the speed of the program. At most doubles it."""
        if self._prefetch is not None:
            self._size = self._prefetch
            return
        since, taken, idle = self._measured
        count = self.mailbox.taken - taken
        now = time.monotonic()
        if count == 0 or (count < self._size // 4 and now - since < _AHEAD_SECONDS):
            return
        busy = max(now - since - (self.mailbox.idle_seconds - idle), 1e-6)
        wanted = int(count * _AHEAD_SECONDS / busy)
        self._size = max(_PREFETCH[0], min(wanted, self._size * 2, _PREFETCH[1]))
        self._measured = (now, self.mailbox.taken, self.mailbox.idle_seconds)

    def _write_settlements(self, batch: Any) -> None:
        groups: dict[tuple[int, float | None, str], Any] = {}
        sent: list[_Settlement] = []
        while self._due and len(sent) < _SETTLEMENTS_MAX:
            one = self._due[0]
            kind = (one.outcome, one.delay, one.note)
            group = groups.get(kind)
            if group is None:
                if len(groups) == _OUTCOMES_MAX:
                    break
                group = groups[kind] = batch.settlements.add(outcome=one.outcome, note=one.note)
                if one.delay is not None:
                    _wire.set_seconds(group.delay, one.delay)
            group.tags.append(one.tag)
            sent.append(self._due.popleft())
        self._sequence += 1
        batch.sequence = self._sequence
        self._sent[self._sequence] = sent

    def _keep_leases(self) -> None:
        """Extends leases at a third of their time. Releases messages buffered for too long."""
        now = time.monotonic()
        if now < self._extend_at:
            return
        self._extend_at = now + self._lease / 3
        old = now - self._lease / 2
        stale = [] if self.mailbox.is_wanted else self.mailbox.remove(lambda since, _: since < old)
        self._give_back(stale)
        if self._left is not None:
            self._left += len(stale)
        self._is_paused = self._is_paused or bool(stale)
        for delivery in self._held.values():
            if not delivery._is_settled:
                self._due.append(_Settlement(delivery, EXTEND, None, "", None))
                if now > delivery._slow_at:
                    delivery._slow_at = now + _SLOW_SECONDS
                    log.warning("%r has been worked on for minutes", delivery)

    def _hear(self, reply: Any) -> None:
        kind = reply.WhichOneof("reply") if reply is not None else None
        if kind == "deliveries":
            self._owed_bytes += reply.ByteSize()
            self._delivered(reply.deliveries.deliveries)
        elif kind == "results":
            self._settled(reply.results)
        elif kind == "ping":
            self._pong_due = True
        elif kind == "opened":
            if self._id and self._id != reply.opened.session:
                self._forget(MillraceError("SESSION_EXPIRED", "the session ended meanwhile"))
            self._id = reply.opened.session
        elif kind == "lost":
            self._lost(reply.lost.tags)
        elif kind == "drain":
            self._draining = True

    def _delivered(self, deliveries: Any) -> None:
        new = []
        slow_at = time.monotonic() + _SLOW_SECONDS
        for wire in deliveries:
            tag = wire.tag
            if tag in self._held:
                if self._left is not None:
                    self._left += 1
                continue
            delivery = Delivery(self, wire, tag, slow_at)
            self._held[tag] = delivery
            new.append(delivery)
        self._expected = max(self._expected - len(deliveries), 0)
        # All leases of a session have the same length.
        lease = _wire.seconds(deliveries[0].lease) if deliveries else 0.0
        if lease and lease != self._lease:
            self._lease = lease
            self._extend_at = min(self._extend_at, time.monotonic() + lease / 3)
        if self._is_stopping:
            self._give_back(new)
        else:
            self.mailbox.put(new)

    def _settled(self, results: Any) -> None:
        refused = {refusal.tag: errors.from_wire(refusal.error) for refusal in results.refused}
        for settlement in self._sent.pop(results.sequence, ()):
            error = refused.get(settlement.tag)
            if error is not None and error.passes():
                settlement.attempted = True
                self._due.append(settlement)
                continue
            if settlement.outcome == EXTEND and error is None:
                continue
            self._held.pop(settlement.tag, None)
            if settlement.outcome == EXTEND:
                settlement.delivery.is_lost = not settlement.delivery._is_settled
                continue
            if error is not None and settlement.attempted and error.reason == "STALE_DELIVERY":
                # The first attempt has probably settled the message, and its answer was lost.
                error = error.with_applied("unknown")
            elif error is not None and settlement.answer is not None:
                offset = settlement.delivery.offset
                log.warning("message %d of %s was not settled: %s", offset, self.address, error)
            self._answer(settlement, error)

    @staticmethod
    def _answer(settlement: _Settlement, error: MillraceError | None) -> None:
        if settlement.answer is not None:
            settlement.answer.decide(None, error)

    def _lost(self, tags: Any) -> None:
        gone = {bytes(tag) for tag in tags}
        for tag in gone:
            delivery = self._held.pop(tag, None)
            if delivery is not None:
                delivery.is_lost = True
        withdrawn = self.mailbox.remove(lambda _, delivery: delivery.is_lost)
        if self._left is not None:
            self._left += len(withdrawn)

    def _resend(self) -> None:
        """Prepares unconfirmed settlements for the next stream."""
        for sequence in sorted(self._sent, reverse=True):
            for settlement in reversed(self._sent[sequence]):
                settlement.attempted = True
                if settlement.outcome != EXTEND:
                    self._due.appendleft(settlement)
        self._sent.clear()
        if self._left is not None:
            self._left += self._expected
        self._expected = 0

    def _forget(self, error: MillraceError) -> None:
        """Forgets the session, because the broker has ended it with all its leases."""
        self._resend()
        self._id = b""
        for delivery in self._held.values():
            delivery.is_lost = True
        self._held.clear()
        again = self.mailbox.remove(lambda _since, _delivery: True)
        if self._left is not None:
            self._left += len(again)
        due, self._due = self._due, deque()
        for settlement in due:
            self._answer(settlement, error.with_applied("unknown"))
