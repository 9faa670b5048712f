"""The client for programs without asyncio. Its calls block."""

import concurrent.futures
import contextlib
import contextvars
import queue
import signal
import threading
import time
from collections.abc import Callable, Iterable, Iterator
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

Handler = Callable[[Delivery], object]

_FIRST = concurrent.futures.FIRST_COMPLETED

_calls: dict[threading.Thread, concurrent.futures.Future[Any]] = {}
"""The publish or request for which each thread waits."""


class Client(Base):
    """Publishes, consumes and reads messages. All threads of a program can share one client.

    ```python
    with Client("http://main:7070") as client:
        client.publish("queue/billing", b"5 EUR", key="customer-7")
    ```
    """

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Waits for answers to all publishes and settlements, and releases all other messages."""
        concurrent.futures.wait(self._closing())
        self._core.close()

    def publish(self, address: str, payload: Payload | None, **fields: Unpack[Fields]) -> Receipt:
        """Publishes a message, and returns when it is stored. `fields` as in `message.Fields`."""
        publishing = self._publisher_of(address)
        encoded = _message.encode(payload, **fields)
        _ready(publishing, encoded)
        return _result(publishing.call(encoded))

    def cancel(self, address: str, receipt: Receipt | int) -> bool:
        """Removes a message that was never delivered, like `cancel` of the asyncio client."""
        return self._cancelling(address, receipt).result()

    def request(
        self,
        address: str,
        payload: Payload | None,
        *,
        timeout: float = 30.0,
        **fields: Unpack[Fields],
    ) -> Answer:
        """Publishes a request, and returns its answer, like `request` of the asyncio client."""
        return _result(self._asking(address, payload, timeout, fields))

    def commit(self) -> Commit:
        """Returns an empty commit. Sending it needs feature level 5."""
        return Commit(self._core, self._namespace)

    def publisher(self, address: str, *, partition: int | None = None) -> Publisher:
        """Returns a publisher for many messages. The end of `with` waits for all of them.

        With `partition`, all messages go to this partition of a topic, regardless of their keys.
        """
        return Publisher(self._new_publisher(address, partition))

    def consume(
        self,
        address: str,
        *,
        limit: int | None = None,
        wait: float | None = None,
        prefetch: int | None = None,
        name: str | None = None,
        selector: str | None = None,
    ) -> Iterator[Delivery]:
        """Yields messages of a queue. Each is leased to this client until it is settled.

        Ends after `limit` messages, or if none arrives for `wait` seconds. The other arguments are
        as in the asyncio client.
        """
        session = self._consuming(address, name, limit, prefetch, selector)
        count = 0
        try:
            while limit is None or count < limit:
                delivery = _take(session.mailbox, wait)
                if delivery is None:
                    break
                count += 1
                yield delivery
                session.demand.handled(1, time.monotonic() - delivery._begun_at)
            session.stop_taking().result()
        finally:
            session.stop_taking()

    def work(
        self,
        address: str,
        handler: Handler,
        *,
        concurrency: int = 1,
        order_by: Literal["key"] | None = None,
        until: signal.Signals | Iterable[signal.Signals] | threading.Event | None = None,
        grace: float = 25.0,
        name: str | None = None,
        prefetch: int | None = None,
        selector: str | None = None,
    ) -> None:
        """Calls `handler` for each message of a queue, in `concurrency` threads.

        Works like `work` of the asyncio client, but refuses an `async def` handler. `until` can
        only have signals in the main thread.
        If a handler still runs after `grace` seconds, its message returns to the queue.
        """
        _handlers.check_blocking(handler)
        grace = _arguments.seconds("grace", grace) or 0.0
        with _stopping(until) as stop:
            schedule = self._schedule(
                address, Plan(concurrency, order_by), name, prefetch, selector
            )
            _Worker(schedule, lambda batch: handler(batch[0])).run(stop, grace)

    def work_batches(
        self,
        address: str,
        handler: Callable[[list[Delivery]], object],
        *,
        size: int = 100,
        wait: float = 0.05,
        concurrency: int = 1,
        until: signal.Signals | Iterable[signal.Signals] | threading.Event | None = None,
        grace: float = 25.0,
        name: str | None = None,
        prefetch: int | None = None,
        selector: str | None = None,
    ) -> None:
        """Calls `handler` with lists of messages, like `work_batches` of the asyncio client."""
        _handlers.check_blocking(handler)
        plan = Plan(concurrency, size=size, wait=_arguments.seconds("wait", wait) or 0.0)
        grace = _arguments.seconds("grace", grace) or 0.0
        with _stopping(until) as stop:
            schedule = self._schedule(address, plan, name, prefetch, selector)
            _Worker(schedule, handler).run(stop, grace)

    def read(
        self,
        address: str,
        *,
        start: Position = "earliest",
        partition: int | None = None,
        follow: bool = True,
    ) -> Iterator[Event]:
        """Yields messages of a topic. Without `follow`, ends after the newest one at this time."""
        reading = self._reading(address, start, partition, follow)
        try:
            while (event := _take(reading.mailbox, None)) is not None:
                yield event
        except EOFError:
            return
        finally:
            reading.stop()

    def read_group(
        self,
        address: str,
        group: str,
        handler: Callable[[Event], object],
        *,
        until: signal.Signals | Iterable[signal.Signals] | threading.Event | None = None,
        **options: Unpack[GroupOptions],
    ) -> None:
        """Calls `handler` in threads, like `read_group` of the asyncio client.

        `until` can only have signals in the main thread. A handler that still runs after `grace`
        seconds cannot be cancelled, and the next owner gets its message again.
        """
        _handlers.check_blocking(handler)

        def handle(event: Event, done: Done) -> None:
            try:
                _handlers.call_blocking(handler, event)
            except BaseException as error:  # SystemExit would end only this thread
                done(error)
            else:
                done(None)

        def launch(event: Event, done: Done) -> Callable[[], object]:
            thread = threading.Thread(target=handle, args=(event, done), daemon=True)
            thread.start()
            return lambda: _give_up(thread)

        member = self._member(address, group, launch, options)
        with _stopping(until) as stop:
            reading = member.start()
            try:
                concurrent.futures.wait([reading, stop], return_when=_FIRST)
            finally:
                member.stop()
                reading.result()


class Commit(BaseCommit):
    """Accepts deliveries, publishes messages and moves a group's cursors: all or nothing."""

    def send(self) -> Committed:
        """Commits, and repeats the call safely after transient errors.

        After a `MillraceError` with `applied` "no" nothing has changed. After one with "unknown",
        `send` may be called again: the commit takes effect at most once.
        """
        return self._sending().result()


class Publisher:
    """Publishes messages to one address in batches, and keeps their order."""

    def __init__(self, publishing: Publishing) -> None:
        self._publishing = publishing

    def __enter__(self) -> Publisher:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if error is None:
            self.flush()

    def send(self, payload: Payload | None, **fields: Unpack[Fields]) -> Outcome[Receipt]:
        """Adds a message to the buffer, and blocks only while the buffer is full."""
        encoded = _message.encode(payload, **fields)
        _ready(self._publishing, encoded)
        return self._publishing.add(encoded)

    def flush(self) -> None:
        """Waits until all messages are answered. Raises `PublishError` if some were refused."""
        self._publishing.flush().result()


class _Worker:
    """Runs each job in a thread of its pool, and those that waited for its key after it."""

    def __init__(self, schedule: Schedule, handler: Callable[[list[Delivery]], object]) -> None:
        self._schedule = schedule
        self._handler = handler
        self._threads: list[threading.Thread] = []
        self._jobs: queue.SimpleQueue[Job | None] = queue.SimpleQueue()
        self._idle = threading.Semaphore(0)

    def run(self, stop: concurrent.futures.Future[None], grace: float) -> None:
        try:
            while not stop.done():
                step = self._schedule.next()
                if isinstance(step, Job):
                    self._begin(step)
                else:
                    concurrent.futures.wait([step, stop], self._schedule.patience(), _FIRST)
                    step.cancel()
        finally:
            self._finish(time.monotonic() + grace)

    def _begin(self, job: Job) -> None:
        may_grow = len(self._threads) < self._schedule.concurrency
        if may_grow and not self._idle.acquire(blocking=False):
            self._threads.append(threading.Thread(target=self._serve, daemon=True))
            self._threads[-1].start()
        self._jobs.put(job)

    def _serve(self) -> None:
        while (job := self._jobs.get()) is not None:
            # Context variables must not pass from one message to the next.
            contextvars.Context().run(self._work, job)
            del job
            self._idle.release()

    def _work(self, job: Job | None) -> None:
        while job is not None:
            failure = None
            try:
                with job.span():
                    _handlers.call_blocking(self._handler, job.deliveries.copy())
            except BaseException as error:  # SystemExit would end only this thread
                failure = _handlers.failure(error)
            job = self._schedule.end(job, failure)

    def _finish(self, end: float) -> None:
        self._schedule.stop()
        for _ in self._threads:
            self._jobs.put(None)
        try:
            for thread in self._threads:
                if thread.is_alive():
                    thread.join(max(end - time.monotonic(), 0.0))
        finally:
            closing = self._schedule.session.close()
        closing.result()
        for thread in self._threads:
            _give_up(thread)


def _result[T](call: concurrent.futures.Future[T]) -> T:
    """Waits for a call, and gives it up if the wait is interrupted."""
    thread = threading.current_thread()
    _calls[thread] = call
    try:
        return call.result()
    finally:
        _calls.pop(thread, None)
        call.cancel()


def _give_up(handler: threading.Thread) -> None:
    """Ends the call of a handler that has outlasted the grace period, which `close` would await."""
    if (call := _calls.get(handler)) is not None:
        call.cancel()


def _take[T](mailbox: Mailbox[T], wait: float | None) -> T | None:
    end = None if wait is None else time.monotonic() + wait
    while True:
        taken = mailbox.take()
        if not isinstance(taken, concurrent.futures.Future):
            return taken
        try:
            taken.result(None if end is None else max(end - time.monotonic(), 0.0))
        except TimeoutError:
            if taken.cancel():
                return None
        except BaseException:
            taken.cancel()
            mailbox.pass_on()
            raise


def _ready(publishing: Publishing, message: Any) -> None:
    while (waiting := publishing.obstacle(message)) is not None:
        _result(waiting)


@contextlib.contextmanager
def _stopping(until: Any) -> Iterator[concurrent.futures.Future[None]]:
    """Yields a future that completes with the given signals or event."""
    stop: concurrent.futures.Future[None] = concurrent.futures.Future()

    def tell(*_: object) -> None:
        if not stop.done():
            stop.set_result(None)

    if isinstance(until, threading.Event):

        def watch() -> None:
            until.wait()
            tell()

        threading.Thread(target=watch, daemon=True).start()
        yield stop
        return
    signals = [until] if isinstance(until, signal.Signals) else list(until or ())
    before = {number: signal.signal(number, tell) for number in signals}
    try:
        yield stop
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
