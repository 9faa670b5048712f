"""Decides which messages the handlers of a worker begin, and tells the session how many fit.

The workers of both clients share it: one runs its jobs in tasks, the other in threads.
"""

import concurrent.futures
import contextlib
import threading
import time
from collections import deque
from dataclasses import dataclass, field

from . import _arguments
from ._consumer import Session
from ._delivery import Delivery, finish_all
from .errors import MillraceError

_BEHIND_MAX = 10
"""Upper bound for messages that wait for an earlier one with the same key, per concurrent handler.
Other consumers can handle the rest."""

_NO_SPAN = contextlib.nullcontext()


@dataclass(frozen=True)
class Plan:
    """How a worker groups and orders its messages."""

    concurrency: int
    order_by: str | None = None
    size: int = 1
    """Upper bound for the messages of one call of the handler."""
    wait: float = 0.0
    """Seconds for which the first message of a batch waits for more."""

    def __post_init__(self) -> None:
        for name in ("concurrency", "size"):
            if getattr(self, name) is None:
                raise _arguments.wrong(name, None, "a whole number")
            _arguments.count(name, getattr(self, name))
        if self.order_by not in (None, "key"):
            raise ValueError(f'order_by {self.order_by!r}: "key" or None')


@dataclass(eq=False, slots=True)
class Job:
    """One call of the handler."""

    deliveries: list[Delivery]
    key: bytes | None
    begun_at: float = field(default_factory=time.monotonic)

    def span(self) -> contextlib.AbstractContextManager[None]:
        """The span of the call, if the client has a tracer. That of a batch has no parent."""
        first, session = self.deliveries[0], self.deliveries[0]._session
        if (tracing := session._core.tracing) is None:
            return _NO_SPAN
        parent = first.traceparent if len(self.deliveries) == 1 else ""
        return tracing.process(session.address, parent)


class Schedule:
    """One thread calls `next` and `stop`. Any thread may call `end`."""

    def __init__(self, session: Session, plan: Plan) -> None:
        self.session = session
        self.concurrency = plan.concurrency
        self._plan = plan
        self._lock = threading.Lock()
        self._running = 0
        self._taken = 0
        self._batch: list[Delivery] = []
        self._behind: dict[bytes, deque[Delivery]] = {}
        """For each key that is being handled, the messages that wait for it."""
        self._behind_count = 0
        self._room: concurrent.futures.Future[None] | None = None
        """Completed when a handler ends, while the worker waits for that."""

    def next(self) -> Job | concurrent.futures.Future[None]:
        """Returns a job to begin, or a future to wait for, at most for `patience` seconds."""
        while True:
            with self._lock:
                if self._free() == 0:
                    self._room = concurrent.futures.Future()
                    return self._room
            taken = self.session.mailbox.take()
            with self._lock:
                if isinstance(taken, Delivery):
                    job = self._add(taken)
                elif self.patience() == 0:
                    taken.cancel()
                    job = self._begin(None)
                else:
                    return taken
                self._tell_demand()
            if job is not None:
                return job

    def patience(self) -> float | None:
        """Seconds until an incomplete batch is due; None without one."""
        if not self._batch:
            return None
        return max(self._batch[0]._begun_at + self._plan.wait - time.monotonic(), 0.0)

    def end(self, job: Job, error: Exception | None) -> Job | None:
        """Settles the messages of a job and frees its slot. Returns the next job with its key."""
        self.session.demand.handled(len(job.deliveries), time.monotonic() - job.begun_at)
        # The client may have been closed, or the messages released at the end of the grace period.
        with contextlib.suppress(MillraceError, RuntimeError):
            finish_all(job.deliveries, error)
        with self._lock:
            following = None
            if job.key is not None and self._behind[job.key]:
                self._behind_count -= 1
                following = Job([self._behind[job.key].popleft()], job.key)
            else:
                self._running -= 1
                if job.key is not None:
                    del self._behind[job.key]
            self._tell_demand()
            room, self._room = self._room, None
        if room is not None and room.set_running_or_notify_cancel():
            room.set_result(None)
        return following

    def stop(self) -> None:
        """Releases all messages that no handler has begun."""
        self.session.stop_taking()
        with self._lock:
            waiting, self._batch, self._behind_count = self._batch, [], 0
            for behind in self._behind.values():
                waiting.extend(behind)
                behind.clear()
        for delivery in waiting:
            with contextlib.suppress(MillraceError, RuntimeError):
                delivery.release()

    def _free(self) -> int:
        """Number of messages that handlers could begin now."""
        plan = self._plan
        if self._behind_count >= _BEHIND_MAX * plan.concurrency:
            return 0
        return (plan.concurrency - self._running) * plan.size - len(self._batch)

    def _tell_demand(self) -> None:
        free = self._free()
        before, self.session.demand.allowed = self.session.demand.allowed, self._taken + free
        # While the buffer has enough, it asks for more by itself.
        if before != self._taken + free and len(self.session.mailbox) < free:
            with contextlib.suppress(MillraceError):
                self.session.wake()

    def _add(self, delivery: Delivery) -> Job | None:
        self._taken += 1
        key = delivery.key_bytes if self._plan.order_by else None
        if key is not None:
            if key in self._behind:
                self._behind[key].append(delivery)
                self._behind_count += 1
                return None
            self._behind[key] = deque()
        self._batch.append(delivery)
        return self._begin(key) if len(self._batch) == self._plan.size else None

    def _begin(self, key: bytes | None) -> Job:
        batch, self._batch = self._batch, []
        self._running += 1
        return Job(batch, key)
