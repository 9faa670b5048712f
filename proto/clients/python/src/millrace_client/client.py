"""The client for asyncio."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import inspect
import signal
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import TYPE_CHECKING, Any, Literal, TypeVar

from . import _arguments
from . import message as _message
from ._commit import BaseCommit, Committed
from ._consumer import Delivery, Session
from ._core import Outcome
from ._group import GroupOptions
from ._mailbox import Mailbox
from ._member import Done
from ._publisher import Publisher as Publishing
from ._reader import Position
from ._shared import BEHIND_MAX, Base, check_work, handler_span
from .message import Answer, Event, Fields, Payload, Receipt

if TYPE_CHECKING:
    from typing_extensions import Unpack

T = TypeVar("T")
Handler = Callable[[Delivery], Awaitable[object] | object]


class Client(Base):
    """Publishes, consumes and reads messages. A program needs only one client.

    ```python
    async with Client("http://main:7070") as client:
        await client.publish("queue/billing", b"5 EUR", key="customer-7")
    ```
    """

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Waits for answers to all publishes and settlements, and releases all other messages."""
        closing = [asyncio.wrap_future(future) for future in self._closing()]
        # Callers already know which publishes have failed.
        await asyncio.gather(*closing, return_exceptions=True)
        await asyncio.to_thread(self._core.close)

    async def publish(
        self, address: str, payload: Payload | None, **fields: Unpack[Fields]
    ) -> Receipt:
        """Publishes a message, and returns when it is stored.

        `fields` are those of `message.Fields`, such as key, subject, headers, type, priority, ttl
        and delay.
        """
        publishing = self._publisher_of(address)
        encoded = _message.encode(payload, **fields)
        await _ready(publishing, encoded)
        return await publishing.add(encoded)

    async def cancel(self, address: str, receipt: Receipt | int) -> bool:
        """Removes a message that was never delivered, such as a delayed one, or that is parked.

        `receipt` is that of a publish to this queue, not to a topic, or its offset. Returns False
        if the message was delivered or removed before, also by an earlier call. Raises
        `MillraceError` with `applied` "unknown" if a lost reply leaves that open. Needs the right
        `manage`.
        """
        return await asyncio.wrap_future(self._cancelling(address, receipt))

    async def request(
        self,
        address: str,
        payload: Payload | None,
        *,
        timeout: float = 30.0,
        **fields: Unpack[Fields],
    ) -> Answer:
        """Publishes a request, and returns its answer. `fields` as for `publish`.

        Raises `MillraceError` with the reason `NO_ANSWER` if none comes within `timeout` seconds.
        """
        return await asyncio.wrap_future(self._asking(address, payload, timeout, fields))

    def commit(self) -> Commit:
        """Returns an empty commit. Sending it needs feature level 5."""
        return Commit(self._core, self._namespace)

    def publisher(self, address: str, *, partition: int | None = None) -> Publisher:
        """Returns a publisher for many messages. The end of `async with` waits for all of them.

        With `partition`, all messages go to this partition of a topic, regardless of their keys.
        """
        return Publisher(self._new_publisher(address, partition))

    async def consume(
        self,
        address: str,
        *,
        limit: int | None = None,
        wait: float | None = None,
        prefetch: int | None = None,
        name: str | None = None,
    ) -> AsyncIterator[Delivery]:
        """Yields messages of a queue. Each is leased to this client until it is settled.

        Ends after `limit` messages, or if none arrives for `wait` seconds. `prefetch` is the number
        of messages that the client buffers; by default, as many as are handled within 0.2 s.
        """
        session = self._session(address, name, limit, prefetch)
        count = 0
        try:
            while limit is None or count < limit:
                try:
                    delivery = await asyncio.wait_for(_take(session.mailbox), wait)
                except asyncio.TimeoutError:
                    return
                count += 1
                yield delivery
        finally:
            await asyncio.wrap_future(session.stop_taking())

    async def work(
        self,
        address: str,
        handler: Handler,
        *,
        concurrency: int = 1,
        order_by: Literal["key"] | None = None,
        timeout: float | None = None,
        until: signal.Signals | Iterable[signal.Signals] | asyncio.Event | None = None,
        grace: float = 25.0,
        name: str | None = None,
    ) -> None:
        """Calls `handler` for each message of a queue. `concurrency` handlers run at a time.

        `handler` is a coroutine function. An ordinary function works, too, but blocks the event
        loop; `sync.Client` calls those in threads.

        If the handler returns, the message is accepted. If it raises `Reject`, the message becomes
        a dead letter. After `Retry`, it is delivered again after the given delay; after any other
        exception, after the queue's backoff. With `order_by="key"`, messages with the same key are
        handled one after the other. A handler that takes longer than `timeout` seconds is
        cancelled, and its message is delivered again.

        `until` is an event, or one or more signals such as SIGTERM. When it occurs, the worker
        takes no more messages, running handlers have `grace` seconds to finish, and all other
        messages return to the queue.
        """
        check_work(handler, concurrency, order_by)
        timeout = _arguments.seconds("timeout", timeout)
        grace = _arguments.seconds("grace", grace) or 0.0
        session = self._session(address, name, None, None)
        worker = _Worker(session, handler, concurrency, order_by == "key", timeout)
        with _stopping(until) as stop:
            await worker.run(stop, grace)

    async def read(
        self,
        address: str,
        *,
        start: Position = "earliest",
        partition: int | None = None,
        follow: bool = True,
    ) -> AsyncIterator[Event]:
        """Yields messages of a topic. Without `follow`, ends after the newest one at this time."""
        reading = self._reading(address, start, partition, follow)
        try:
            while True:
                try:
                    event = await _take(reading.mailbox)
                except EOFError:
                    return
                yield event
        finally:
            reading.stop()

    async def read_group(
        self,
        address: str,
        group: str,
        handler: Callable[[Event], Awaitable[object] | object],
        *,
        until: signal.Signals | Iterable[signal.Signals] | asyncio.Event | None = None,
        **options: Unpack[GroupOptions],
    ) -> None:
        """Calls `handler` for each message in the partitions that the broker assigns to this call.

        `group` is `NAME`, in the namespace of the topic, or `group/NAMESPACE/NAME`. `options` are
        those of `GroupOptions`, such as start and concurrency.

        The messages of a partition are handled one after the other, and none is skipped. If the
        handler returns, the group's cursor moves past the message. After any exception, it gets
        the same message again, with pauses from 0.1 to 10 s, up to `attempts_max` times.

        After `until`, which is as in `work`, running handlers have `grace` seconds to finish. Then
        the member commits and leaves, so that the next owner begins with the first message that
        was not handled.
        """
        check_work(handler, 1, None)
        loop = asyncio.get_running_loop()

        async def handle(event: Event, done: Done) -> None:
            try:
                if inspect.isawaitable(handling := handler(event)):
                    await handling
            except (Exception, asyncio.CancelledError) as error:
                done(error)
            else:
                done(None)

        def launch(event: Event, done: Done) -> Callable[[], object]:
            return asyncio.run_coroutine_threadsafe(handle(event, done), loop).cancel

        member = self._member(address, group, launch, options)
        with _stopping(until) as stop:
            reading = asyncio.wrap_future(member.start())
            stopped = asyncio.ensure_future(stop.wait())
            try:
                await asyncio.wait([reading, stopped], return_when=asyncio.FIRST_COMPLETED)
            finally:
                stopped.cancel()
                member.stop()
                await reading


class Commit(BaseCommit):
    """Accepts deliveries, publishes messages and moves a group's cursors: all or nothing."""

    async def send(self) -> Committed:
        """Commits, and repeats the call safely after transient errors.

        After a `MillraceError` with `applied` "no" nothing has changed. After one with "unknown",
        `send` may be called again: the commit takes effect at most once.
        """
        return await asyncio.wrap_future(self._sending())


class Publisher:
    """Publishes messages to one address in batches, and keeps their order."""

    def __init__(self, publishing: Publishing) -> None:
        self._publishing = publishing

    async def __aenter__(self) -> Publisher:
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if error is None:
            await self.flush()

    async def send(self, payload: Payload | None, **fields: Unpack[Fields]) -> Outcome[Receipt]:
        """Adds a message to the buffer, and waits only while the buffer is full.

        The result can be awaited for the message's offset, or ignored: `flush` reports errors.
        """
        encoded = _message.encode(payload, **fields)
        await _ready(self._publishing, encoded)
        return self._publishing.add(encoded)

    async def flush(self) -> None:
        """Waits until all messages are answered. Raises `PublishError` if some were refused."""
        await asyncio.wrap_future(self._publishing.flush())


class _Worker:
    """Passes messages to handlers."""

    def __init__(
        self,
        session: Session,
        handler: Handler,
        concurrency: int,
        by_key: bool,
        timeout: float | None,
    ) -> None:
        self._session = session
        self._handler = handler
        self._concurrency = concurrency
        self._by_key = by_key
        self._timeout = timeout
        self._tasks: set[asyncio.Task[None]] = set()
        self._behind: dict[bytes | None, deque[Delivery]] = {}
        """For each key that is being handled, the messages that wait for it."""

    async def run(self, stop: asyncio.Event, grace: float) -> None:
        stopped = asyncio.ensure_future(stop.wait())
        taking: asyncio.Task[Delivery] | None = None
        try:
            while not stop.is_set():
                if taking is None and self._has_room():
                    taking = asyncio.ensure_future(_take(self._session.mailbox))
                waiting = [stopped, *self._tasks, *([taking] if taking else [])]
                await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
                self._tasks = {task for task in self._tasks if not task.done()}
                if taking is not None and taking.done():
                    self._hand_over(taking.result())
                    taking = None
        finally:
            stopped.cancel()
            if taking is not None and not taking.cancel() and taking.exception() is None:
                taking.result().release()
            closing = self._session.stop_taking()
            await self._finish(grace)
            await asyncio.wrap_future(closing)

    def _has_room(self) -> bool:
        behind = sum(len(waiting) for waiting in self._behind.values())
        return len(self._tasks) < self._concurrency and behind < BEHIND_MAX * self._concurrency

    def _hand_over(self, delivery: Delivery) -> None:
        key = delivery.key_bytes if self._by_key else None
        if key in self._behind:
            self._behind[key].append(delivery)
            return
        if key is not None:
            self._behind[key] = deque()
        self._tasks.add(asyncio.ensure_future(self._work(delivery, key)))

    async def _work(self, delivery: Delivery, key: bytes | None) -> None:
        try:
            while True:
                async with delivery:
                    with handler_span(delivery):
                        await self._handle(delivery)
                if key is None or not self._behind[key]:
                    return
                delivery = self._behind[key].popleft()
        finally:
            for waiting in self._behind.pop(key, ()):
                waiting.release()

    async def _handle(self, delivery: Delivery) -> None:
        handling = self._handler(delivery)
        if not inspect.isawaitable(handling):
            # An ordinary function has done its work already.
            return
        task = asyncio.ensure_future(handling)
        try:
            await asyncio.wait_for(task, self._timeout)
        except asyncio.TimeoutError:
            if not task.cancelled():
                raise
            raise TimeoutError(f"the handler took longer than {self._timeout:g} s") from None

    async def _finish(self, grace: float) -> None:
        for waiting in self._behind.values():
            while waiting:
                waiting.popleft().release()
        if self._tasks:
            _, late = await asyncio.wait(self._tasks, timeout=grace)
            for task in late:
                task.cancel()
            await asyncio.gather(*late, return_exceptions=True)


async def _take(mailbox: Mailbox[T]) -> T:
    while True:
        taken = mailbox.take()
        if not isinstance(taken, concurrent.futures.Future):
            return taken
        try:
            await asyncio.wrap_future(taken)
        except asyncio.CancelledError:
            mailbox.pass_on()
            raise


async def _ready(publishing: Publishing, message: Any) -> None:
    while (waiting := publishing.obstacle(message)) is not None:
        await asyncio.wrap_future(waiting)


_stops: dict[signal.Signals, set[asyncio.Event]] = {}
"""The workers that wait for each signal. An event loop has only one handler for a signal."""


def _stop_all(number: signal.Signals) -> None:
    for stop in _stops.get(number, ()):
        stop.set()


@contextlib.contextmanager
def _stopping(until: Any) -> Any:
    """Returns an event that is set by the given signals."""
    if until is None or isinstance(until, asyncio.Event):
        yield until or asyncio.Event()
        return
    signals = {until} if isinstance(until, signal.Signals) else set(until)
    loop, stop = asyncio.get_running_loop(), asyncio.Event()
    for number in signals:
        loop.add_signal_handler(number, _stop_all, number)
        _stops.setdefault(number, set()).add(stop)
    try:
        yield stop
    finally:
        for number in signals:
            _stops[number].discard(stop)
            if not _stops[number]:
                loop.remove_signal_handler(number)
