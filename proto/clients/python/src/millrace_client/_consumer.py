"""A consumer's session, which survives lost connections.

The client extends the leases of all messages of the session. Messages that the program does not
take from the buffer soon return to the queue. Settlements of one turn of the event loop are sent in
one frame.
"""

import asyncio
import concurrent.futures
import contextlib
import logging
import math
import threading
import time
from collections import deque
from collections.abc import Callable
from typing import Any

from . import _level, _requests, _wire, errors
from ._backoff import Backoff, wait_until
from ._core import Core, Outcome
from ._deadline import Callers
from ._delivery import EXTEND, RELEASE, Delivery
from ._demand import Demand
from ._mailbox import Mailbox
from ._stream import Stream
from .errors import MillraceError

log = logging.getLogger("millrace_client")

_WAIT_SECONDS = 0.5
"""Time for which a message waits in the buffer before other consumers get it."""
_WINDOW_BYTES = 16 << 20
_SETTLEMENTS_MAX = 1_000
_OUTCOMES_MAX = 100
_NOTE_BYTES_MAX = 1_024
_DELAY_SECONDS_MAX = 12 * 3600.0
"""The longest delay of a release that all brokers accept."""
_SLOW_SECONDS = 300.0
_CLOSE_SECONDS = 5.0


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
        self,
        core: Core,
        address: str,
        *,
        name: str,
        limit: int | None,
        demand: Demand,
        selector: str,
    ) -> None:
        self.address = address
        self.mailbox: Mailbox[Delivery] = Mailbox(self.wake, self._begin)
        self.demand = demand
        self.callers = Callers()
        self._core = core
        self._name = name
        self._selector = selector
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
        self._is_catching_up = False
        """Whether the credit was withdrawn with a drain that the broker has not ended yet."""
        self._last_returned = b""
        """Tag of the last message that was released after a drain."""
        self._asking_level: asyncio.Task[None] | None = None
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
        self.wake()
        return answer

    def reply(self, address: str, answer: Any, awaited_until: float) -> Outcome[bool]:
        """Publishes an answer in the background."""
        outcome: Outcome[bool] = Outcome(self._core)
        self._core.submit(_requests.reply(self._core, address, answer, outcome, awaited_until))
        return outcome

    def stop_taking(self) -> concurrent.futures.Future[None]:
        """Releases buffered messages, and ends the session when all others are settled.

        The result does not wait for messages that the program still has, nor long for a broker.
        """
        return self._ending(self._stop)

    def close(self) -> concurrent.futures.Future[None]:
        """Sends settlements, releases all other messages, and ends the session within seconds."""
        return self._ending(self._close)

    def _ending(
        self, end: Callable[[concurrent.futures.Future[None]], None]
    ) -> concurrent.futures.Future[None]:
        future: concurrent.futures.Future[None] = concurrent.futures.Future()
        try:
            self._core.call_soon(end, future)
        except MillraceError:
            # The client was already closed, and the session with it.
            future.set_result(None)
        return future

    def _begin(self, delivery: Delivery) -> bool:
        """Returns False for a message that has expired in the buffer, and releases it."""
        now = time.monotonic()
        if now >= min(delivery._expires_at, delivery._awaited_until):
            delivery._is_settled = True
            with self._lock:
                self._expired.append(delivery)
            self.wake()
            return False
        delivery._begun_at = now
        self._begun.append(delivery)
        return True

    def wake(self) -> None:
        """Lets the session look at its settlements and its demand."""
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
        elif self._close_by is None:
            asyncio.get_running_loop().call_later(_CLOSE_SECONDS, _complete, future)

    def _close(self, future: concurrent.futures.Future[None]) -> None:
        if self._close_by is None and self._task is not None:
            self._close_by = time.monotonic() + _CLOSE_SECONDS
            asyncio.get_running_loop().call_later(_CLOSE_SECONDS, self._task.cancel)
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
        for delivery in expired:
            # With the delay, the queue expires the message and delivers it to nobody else.
            delay = min(delivery._expires_at - time.monotonic(), _DELAY_SECONDS_MAX)
            if delay > 0:
                log.warning("%r is skipped, because its caller has given up", delivery)
            self._due.append(_Settlement(delivery, RELEASE, delay if delay > 0 else None, "", None))
        self._ask_again(len(expired))
        if self._changed is not None:
            self._changed.set()

    def _is_finished(self) -> bool:
        return self._is_stopping and not (self._held or self._due or self._sent)

    async def _run(self) -> None:
        backoff = Backoff()
        end = MillraceError(errors.CLOSED, "the consumer is closed")
        try:
            if self._selector:
                await _level.wait_for(self._core, "selector", _level.SELECTORS_LEVEL)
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
        except MillraceError as error:
            end = error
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
            _complete(future)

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
        self._is_catching_up = False
        waiting = sum(delivery._wire.ByteSize() for delivery in self._held.values())
        self._owed_bytes = 0
        frame = _wire.ConsumeFrame()
        frame.open.address = self.address
        frame.open.consumer = self._name
        frame.open.selector = self._selector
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
                await wait_until(changed, min(self._extend_at, self._share_at()))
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
        if self._share_at() <= time.monotonic() and self._may_drain():
            # Without a drain, the broker would deliver the released messages here again at once.
            self._is_catching_up = True
            frame.drain.SetInParent()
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
        is_wanted = self.mailbox.is_wanted
        if self._is_sharing() or (self._is_paused and not is_wanted):
            return 0
        self._is_paused = False
        allowed, (taken, waiting) = self.demand.allowed, self.mailbox.counts()
        free = int(is_wanted) if allowed is None else max(allowed - taken, 0)
        size, coming = free + self.demand.ahead, waiting + self._expected
        self.mailbox.low = size // 2
        if coming >= free and coming * 2 > size:
            return 0
        messages = size - coming
        if self._left is not None:
            messages = min(messages, self._left)
            self._left -= messages
        self._expected += messages
        return messages

    def _ask_again(self, count: int) -> None:
        """Notes that requested messages do not reach the program, and so not count for `limit`."""
        if self._left is not None:
            self._left += count

    def _is_sharing(self) -> bool:
        """Whether the buffer is on its way back to the queue. Credit would disturb the order."""
        return self._is_catching_up or self._last_returned in self._held

    def _share_at(self) -> float:
        """When the buffer returns to the queue, unless the program takes a message before."""
        is_old = self._asking_level is not None and not self._has_drains()
        if self.demand.is_fixed or is_old or self._is_sharing():
            return math.inf
        return self.mailbox.oldest() + _WAIT_SECONDS

    def _has_drains(self) -> bool:
        return self._core.routing.feature_level >= _level.DRAINS_LEVEL

    def _may_drain(self) -> bool:
        """Asks once if the level is not known. Below it, messages wait for half a lease."""

        async def ask() -> None:
            with contextlib.suppress(MillraceError):
                await _level.require(self._core, "drain", _level.DRAINS_LEVEL)
            self._woken()

        if not self._has_drains():
            self._asking_level = asyncio.get_running_loop().create_task(ask())
        return self._has_drains()

    def _caught_up(self) -> None:
        """Releases the whole buffer at the end of a drain, which has also ended the credit."""
        waiting = self.mailbox.remove(lambda _since, _delivery: True)
        self._give_back(waiting)
        self._ask_again(len(waiting) + self._expected)
        self.demand.slow_down()
        self._expected, self._is_catching_up, self._is_paused = 0, False, True
        self._last_returned = waiting[-1]._tag if waiting else b""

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
        self._ask_again(len(stale))
        self._is_paused = self._is_paused or bool(stale)
        for delivery in self._held.values():
            if not delivery._is_settled:
                self._due.append(_Settlement(delivery, EXTEND, None, "", None))
                if now > delivery._slow_at:
                    delivery._slow_at = now + _SLOW_SECONDS
                    log.warning("%r has been worked on for minutes", delivery)

    def _hear(self, reply: Any) -> None:
        kind = reply.WhichOneof("reply") if reply is not None else None
        # Closing the session releases the messages that cross the last frame.
        if kind == "deliveries" and not self._is_finished():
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
        elif kind == "caught_up":
            self._caught_up()

    def _delivered(self, deliveries: Any) -> None:
        new = []
        slow_at = time.monotonic() + _SLOW_SECONDS
        for wire in deliveries:
            tag = wire.tag
            if tag in self._held:
                self._ask_again(1)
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
        self._ask_again(len(withdrawn))

    def _resend(self) -> None:
        """Prepares unconfirmed settlements for the next stream."""
        for sequence in sorted(self._sent, reverse=True):
            for settlement in reversed(self._sent[sequence]):
                settlement.attempted = True
                if settlement.outcome != EXTEND:
                    self._due.appendleft(settlement)
        self._sent.clear()
        self._ask_again(self._expected)
        self._expected = 0

    def _forget(self, error: MillraceError) -> None:
        """Forgets the session, because the broker has ended it with all its leases."""
        self._resend()
        self._id = b""
        for delivery in self._held.values():
            delivery.is_lost = True
        self._held.clear()
        again = self.mailbox.remove(lambda _since, _delivery: True)
        self._ask_again(len(again))
        due, self._due = self._due, deque()
        for settlement in due:
            self._answer(settlement, error.with_applied("unknown"))


def _complete(future: concurrent.futures.Future[None]) -> None:
    if not future.done() and future.set_running_or_notify_cancel():
        future.set_result(None)
