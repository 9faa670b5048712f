"""Passes messages from the client's thread to the program's, which may block or await."""

import concurrent.futures
import math
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable


class Mailbox[T]:
    """A buffer of messages. When it is nearly empty, it calls `wants_more`, on any thread."""

    def __init__(
        self, wants_more: Callable[[], None], may_take: Callable[[T], bool] | None = None
    ) -> None:
        self._wants_more = wants_more
        self._may_take = may_take
        """Called with each message that leaves the buffer. False keeps it from the program."""
        self._lock = threading.Lock()
        self._items: deque[tuple[float, T]] = deque()
        self._takers: deque[concurrent.futures.Future[None]] = deque()
        self._end: BaseException | None = None
        self._is_low_told = False
        self.low = 0
        """`wants_more` is called if this many messages are left, or fewer."""
        self.taken = 0
        """Number of messages taken so far."""

    def __len__(self) -> int:
        return len(self._items)

    @property
    def is_wanted(self) -> bool:
        """Whether the program waits for a message."""
        with self._lock:
            return any(not taker.cancelled() for taker in self._takers)

    def counts(self) -> tuple[int, int]:
        """Numbers of the messages that were taken and of those that wait, at one moment."""
        with self._lock:
            return self.taken, len(self._items)

    def oldest(self) -> float:
        """When the first message was added; infinite without one."""
        with self._lock:
            return self._items[0][0] if self._items else math.inf

    @property
    def has_ended(self) -> bool:
        """Whether no more messages will be added."""
        return self._end is not None

    def put(self, items: Iterable[T]) -> None:
        """Adds messages, and wakes callers that wait for them."""
        now = time.monotonic()
        with self._lock:
            self._items.extend((now, item) for item in items)
            self._is_low_told = len(self._items) <= self.low
            self._wake(len(self._items))

    def end(self, error: BaseException) -> None:
        """Ends the mailbox. Once it is empty, callers of `take` get the error."""
        with self._lock:
            self._end = self._end or error
            self._wake(len(self._takers))

    def take(self) -> T | concurrent.futures.Future[None]:
        """Returns the next message, or a future to wait for before the next attempt."""
        with self._lock:
            item = self._next()
            if item is not None:
                self.taken += 1
                tell = len(self._items) <= self.low and not self._is_low_told
                self._is_low_told = self._is_low_told or tell
                if not tell:
                    return item
            elif self._end is not None:
                raise self._end
            else:
                waiting: concurrent.futures.Future[None] = concurrent.futures.Future()
                while self._takers and self._takers[-1].cancelled():
                    self._takers.pop()
                self._takers.append(waiting)
        self._wants_more()
        return waiting if item is None else item

    def pass_on(self) -> None:
        """Wakes another caller, because one that was woken has given up."""
        with self._lock:
            self._wake(len(self._items))

    def remove(self, is_unwanted: Callable[[float, T], bool]) -> list[T]:
        """Removes messages that were not taken."""
        with self._lock:
            removed = [item for since, item in self._items if is_unwanted(since, item)]
            if removed:
                kept = (pair for pair in self._items if not is_unwanted(*pair))
                self._items = deque(kept)
        return removed

    def _next(self) -> T | None:
        while self._items:
            item = self._items.popleft()[1]
            if self._may_take is None or self._may_take(item):
                return item
        return None

    def _wake(self, count: int) -> None:
        while count and self._takers:
            taker = self._takers.popleft()
            if taker.set_running_or_notify_cancel():
                taker.set_result(None)
                count -= 1
