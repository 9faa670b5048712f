"""The client for programs without asyncio. Its calls block."""

from __future__ import annotations

import concurrent.futures
import contextlib
import signal
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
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
Handler = Callable[[Delivery], object]

_FIRST = concurrent.futures.FIRST_COMPLETED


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
        return publishing.add(encoded).result()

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
        asking = self._asking(address, payload, timeout, fields)
        try:
            return asking.result()
        finally:
            asking.cancel()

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
    ) -> Iterator[Delivery]:
        """Yields messages of a queue. Each is leased to this client until it is settled.

        Ends after `limit` messages, or if none arrives for `wait` seconds.
        """
        session = self._session(address, name, limit, prefetch)
        count = 0
        try:
            while limit is None or count < limit:
                delivery = _take(session.mailbox, wait)
                if delivery is None:
                    break
                count += 1
                yield delivery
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
    ) -> None:
        """Calls `handler` for each message of a queue, in `concurrency` threads.

        Works like `work` of the asyncio client. `until` can only have signals in the main thread.
        If a handler still runs after `grace` seconds, its message returns to the queue.
        """
        check_work(handler, concurrency, order_by)
        grace = _arguments.seconds("grace", grace) or 0.0
        session = self._session(address, name, None, None)
        with _stopping(until) as stop:
            _Worker(session, handler, concurrency, order_by == "key").run(stop, grace)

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
        check_work(handler, 1, None)

        def handle(event: Event, done: Done) -> None:
            try:
                handler(event)
            except BaseException as error:  # SystemExit would end only this thread
                done(error)
            else:
                done(None)

        def launch(event: Event, done: Done) -> Callable[[], object]:
            threading.Thread(target=handle, args=(event, done), daemon=True).start()
            return lambda: None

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
    """Calls the handler in several threads."""

    def __init__(self, session: Session, handler: Handler, concurrency: int, by_key: bool) -> None:
        self._session = session
        self._handler = handler
        self._by_key = by_key
        self._concurrency = concurrency
        self._lock = threading.Lock()
        self._behind: dict[bytes | None, deque[Delivery]] = {}
        self._in_work: dict[threading.Thread, Delivery] = {}
        self._room: concurrent.futures.Future[None] | None = None
        """Completed when a handler ends, while the worker waits for room."""

    def run(self, stop: concurrent.futures.Future[None], grace: float) -> None:
        try:
            while not stop.done():
                if (room := self._lack_of_room()) is not None:
                    concurrent.futures.wait([room, stop], return_when=_FIRST)
                    continue
                delivery = _take_until(self._session.mailbox, stop)
                if delivery is None:
                    break
                self._hand_over(delivery)
        finally:
            closing = self._session.stop_taking()
            self._finish(time.monotonic() + grace)
            closing.result()

    def _lack_of_room(self) -> concurrent.futures.Future[None] | None:
        """Returns a future to wait for; None if the worker may take a message now."""
        with self._lock:
            behind = sum(len(waiting) for waiting in self._behind.values())
            if len(self._in_work) < self._concurrency and behind < BEHIND_MAX * self._concurrency:
                return None
            self._room = concurrent.futures.Future()
            return self._room

    def _hand_over(self, delivery: Delivery) -> None:
        key = delivery.key_bytes if self._by_key else None
        with self._lock:
            if key in self._behind:
                self._behind[key].append(delivery)
                return
            if key is not None:
                self._behind[key] = deque()
            thread = threading.Thread(target=self._work, args=(delivery, key), daemon=True)
            self._in_work[thread] = delivery
        thread.start()

    def _work(self, delivery: Delivery, key: bytes | None) -> None:
        thread = threading.current_thread()
        next_one: Delivery | None = delivery
        while next_one is not None:
            with next_one, handler_span(next_one):
                self._handler(next_one)
            with self._lock:
                waiting = self._behind.get(key)
                next_one = waiting.popleft() if waiting else None
                if next_one is None:
                    self._behind.pop(key, None)
                    self._in_work.pop(thread, None)
                else:
                    self._in_work[thread] = next_one
                room, self._room = self._room, None
            if room is not None:
                room.set_result(None)

    def _finish(self, end: float) -> None:
        with self._lock:
            behind = [delivery for waiting in self._behind.values() for delivery in waiting]
            for waiting in self._behind.values():
                waiting.clear()
            threads = list(self._in_work)
        for delivery in behind:
            delivery.release()
        for thread in threads:
            thread.join(max(end - time.monotonic(), 0.0))
        with self._lock:
            late = list(self._in_work.values())
        for delivery in late:
            if not delivery.is_settled:
                delivery.release()


def _take(mailbox: Mailbox[T], wait: float | None) -> T | None:
    end = None if wait is None else time.monotonic() + wait
    while True:
        taken = mailbox.take()
        if not isinstance(taken, concurrent.futures.Future):
            return taken
        try:
            taken.result(None if end is None else max(end - time.monotonic(), 0.0))
        except concurrent.futures.TimeoutError:
            if taken.cancel():
                return None
        except BaseException:
            taken.cancel()
            mailbox.pass_on()
            raise


def _take_until(mailbox: Mailbox[T], stop: concurrent.futures.Future[None]) -> T | None:
    while not stop.done():
        taken = mailbox.take()
        if not isinstance(taken, concurrent.futures.Future):
            return taken
        concurrent.futures.wait([taken, stop], return_when=_FIRST)
        taken.cancel()
    return None


def _ready(publishing: Publishing, message: Any) -> None:
    while (waiting := publishing.obstacle(message)) is not None:
        waiting.result()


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
