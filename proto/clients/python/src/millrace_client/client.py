"""The client for asyncio."""

import asyncio
import concurrent.futures
import contextlib
import signal
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import Any, Literal, Unpack

from . import _arguments, _handlers
from . import message as _message
from ._commit import BaseCommit, Committed
from ._core import Outcome
from ._delivery import Delivery
from ._group import GroupOptions
from ._mailbox import Mailbox
from ._member import Done
from ._publisher import Publisher as Publishing
from ._reader import Position
from ._schedule import Job, Plan, Schedule
from ._shared import Base
from .message import Answer, Event, Fields, Payload, Receipt

Handler = Callable[[Delivery], Awaitable[object] | object]

_LAST_SECONDS = 1.0
"""Time that handlers have after they were cancelled."""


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
        and delay. Cancelling the call withdraws the message, unless it is on its way already.
        """
        publishing = self._publisher_of(address)
        encoded = _message.encode(payload, **fields)
        await _ready(publishing, encoded)
        return await asyncio.wrap_future(publishing.call(encoded))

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
        After that time, workers skip the request, unless it has a `ttl` of its own.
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
        selector: str | None = None,
    ) -> AsyncIterator[Delivery]:
        """Yields messages of a queue. Each is leased to this client until it is settled.

        Ends after `limit` messages, or if none arrives for `wait` seconds. `prefetch` is the number
        of messages that the client buffers; by default, as many as are handled within 0.2 s.
        With `selector`, such as `region = 'eu'`, only matching messages arrive.
        """
        session = self._consuming(address, name, limit, prefetch, selector)
        count = 0
        try:
            while limit is None or count < limit:
                try:
                    delivery = await asyncio.wait_for(_take(session.mailbox), wait)
                except TimeoutError:
                    return
                count += 1
                yield delivery
                session.demand.handled(1, time.monotonic() - delivery._begun_at)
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
        prefetch: int | None = None,
        selector: str | None = None,
    ) -> None:
        """Calls `handler` for each message of a queue. `concurrency` handlers run at a time.

        `handler` is a coroutine function. An ordinary function works, too, but blocks the event
        loop; `sync.Client` calls those in threads.

        If the handler returns, the message is accepted. If it raises `Reject`, the message becomes
        a dead letter. After `Retry`, it is delivered again after the given delay; after any other
        exception, after the queue's backoff. With `order_by="key"`, messages with the same key are
        handled one after the other. A handler that takes longer than `timeout` seconds is
        cancelled, and its message is delivered again. A message that was given to a commit is
        accepted only by that commit. `prefetch` and `selector` are as in `consume`.

        `until` is an event, or one or more signals such as SIGTERM. When it occurs, the worker
        takes no more messages, running handlers have `grace` seconds to finish, and all other
        messages return to the queue.
        """
        _handlers.check(handler)
        limits = _arguments.seconds("timeout", timeout), _arguments.seconds("grace", grace) or 0.0
        with _stopping(until) as stop:
            schedule = self._schedule(
                address, Plan(concurrency, order_by), name, prefetch, selector
            )
            await _Worker(schedule, lambda batch: handler(batch[0]), *limits).run(stop)

    async def work_batches(
        self,
        address: str,
        handler: Callable[[list[Delivery]], Awaitable[object] | object],
        *,
        size: int = 100,
        wait: float = 0.05,
        concurrency: int = 1,
        timeout: float | None = None,
        until: signal.Signals | Iterable[signal.Signals] | asyncio.Event | None = None,
        grace: float = 25.0,
        name: str | None = None,
        prefetch: int | None = None,
        selector: str | None = None,
    ) -> None:
        """Like `work`, but calls `handler` with a list of up to `size` messages.

        The first message of a list waits up to `wait` seconds for more. The handler may settle
        single messages; its ending settles all others.
        """
        _handlers.check(handler)
        plan = Plan(concurrency, size=size, wait=_arguments.seconds("wait", wait) or 0.0)
        limits = _arguments.seconds("timeout", timeout), _arguments.seconds("grace", grace) or 0.0
        with _stopping(until) as stop:
            schedule = self._schedule(address, plan, name, prefetch, selector)
            await _Worker(schedule, handler, *limits).run(stop)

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
        _handlers.check(handler)
        loop = asyncio.get_running_loop()

        async def handle(event: Event, done: Done) -> None:
            try:
                await _handlers.call(handler, event)
            except KeyboardInterrupt, GeneratorExit:
                raise
            except BaseException as error:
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
    """Runs each job in a task."""

    def __init__(
        self,
        schedule: Schedule,
        handler: Callable[[list[Delivery]], object],
        timeout: float | None,
        grace: float,
    ) -> None:
        self._schedule = schedule
        self._handler = handler
        self._timeout = timeout
        self._grace = grace
        self._tasks: set[asyncio.Task[None]] = set()
        self._timed_out: set[Job] = set()
        self._is_cancelled = False
        self._is_over = False
        """Whether the grace period has ended."""

    async def run(self, stop: asyncio.Event) -> None:
        stopped = asyncio.ensure_future(stop.wait())
        try:
            while not stop.is_set():
                step = self._schedule.next()
                if isinstance(step, Job):
                    self._start(step)
                    # A handler that blocks the loop must not keep further messages from others.
                    await asyncio.sleep(0)
                    continue
                waiting: list[asyncio.Future[Any]] = [asyncio.wrap_future(step), stopped]
                patience = self._schedule.patience()
                await asyncio.wait(waiting, timeout=patience, return_when=asyncio.FIRST_COMPLETED)
                step.cancel()
        except asyncio.CancelledError:
            self._is_cancelled = True
            raise
        finally:
            stopped.cancel()
            await self._finish()

    def _start(self, job: Job) -> None:
        task = asyncio.ensure_future(self._work(job))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _work(self, job: Job) -> None:
        error: BaseException | None = None
        try:
            with job.span():
                await self._handle(job)
        except KeyboardInterrupt, GeneratorExit:
            raise
        except asyncio.CancelledError as ending:
            # A program that ends cancels all its tasks. The worker learns that within one turn.
            await asyncio.sleep(0)
            if self._is_cancelled:
                return
            error = ending
        except BaseException as ending:
            error = ending
        # The ending of a handler that was interrupted says nothing about its messages.
        if not self._is_over:
            failure = None if error is None else _handlers.failure(error)
            if (following := self._schedule.end(job, failure)) is not None:
                self._start(following)

    async def _handle(self, job: Job) -> None:
        handling = _handlers.call(self._handler, job.deliveries.copy())
        task = asyncio.current_task()
        if self._timeout is None or task is None:
            return await handling

        def interrupt() -> None:
            self._timed_out.add(job)
            task.cancel()

        timer = asyncio.get_running_loop().call_later(self._timeout, interrupt)
        try:
            await handling
        finally:
            timer.cancel()
            if job in self._timed_out:
                self._timed_out.remove(job)
                raise TimeoutError(f"the handler took longer than {self._timeout:g} s") from None

    async def _finish(self) -> None:
        self._schedule.stop()
        try:
            if self._tasks:
                await asyncio.wait(self._tasks, timeout=self._grace)
        finally:
            self._is_over = True
            try:
                for task in self._tasks:
                    task.cancel()
                if self._tasks:
                    await asyncio.wait(self._tasks, timeout=_LAST_SECONDS)
            finally:
                closing = self._schedule.session.close()
        await asyncio.wrap_future(closing)


async def _take[T](mailbox: Mailbox[T]) -> T:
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
