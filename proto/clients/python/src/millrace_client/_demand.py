"""Decides how many messages a consumer requests in advance.

With too few, it waits for the broker after each message. With too many, other consumers stay idle.
"""

import threading
import time

_AHEAD_SECONDS = 0.2
"""The buffer has as many messages as the program handles within this time."""
_AHEAD_MAX = 4096


class Demand:
    """The size of a buffer, by the times of handlers that have ended. Any thread may use it."""

    def __init__(self, prefetch: int | None, concurrency: int = 1) -> None:
        self.is_fixed = prefetch is not None
        self.ahead = prefetch or 0
        """Number of messages to request beyond those that the program can begin now."""
        self.allowed: int | None = None
        """Messages that a worker has taken, and those that it can begin now; None without a worker.
        The sum stays the same while a message passes from the buffer to its handler."""
        self._concurrency = concurrency
        self._lock = threading.Lock()
        self._count = 0
        self._busy = 0.0
        self._since = time.monotonic()

    def handled(self, count: int, seconds: float) -> None:
        """Notes that a handler has ended. The buffer at most doubles, and may shrink at once."""
        if self.is_fixed:
            return
        with self._lock:
            self._count += count
            self._busy += seconds
            if self._count < self.ahead // 4 and self._busy < _AHEAD_SECONDS:
                return
            # Handing messages to very short handlers takes longer than these themselves.
            now = time.monotonic()
            rate = self._count / max(self._busy / self._concurrency, now - self._since, 1e-6)
            most = min(max(self.ahead * 2, count), _AHEAD_MAX)
            self.ahead = min(int(rate * _AHEAD_SECONDS), most)
            self._count, self._busy, self._since = 0, 0.0, now

    def slow_down(self) -> None:
        """Forgets what was measured, because the jobs have turned long."""
        with self._lock:
            self.ahead, self._count, self._busy = 0, 0, 0.0
