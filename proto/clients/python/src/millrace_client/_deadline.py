"""The time at which the caller of a request gives up.

A time to live counts only from storing, which a broker that stands still does late. So a request
also carries its deadline in a header. Clocks may differ by any amount: a request counts as late
only compared with earlier ones of the same caller.
"""

import time
from typing import Any

from . import _wire

_HEADER = "millrace-deadline"
"""Milliseconds since 1970, by the caller's clock."""
_TOLERANCE_SECONDS = 1.0
_BASELINE_SECONDS = 60.0
"""A baseline that no request has confirmed for this long is replaced, as a clock may be set."""
_CALLERS_MAX = 10_000
_HEADERS_MAX = 64


def write(request: Any, timeout: float) -> None:
    """Gives a request its time to live and its deadline, unless it has a time to live."""
    for place in reversed(range(len(request.headers))):
        if request.headers[place].name == _HEADER:
            del request.headers[place]
    if request.HasField("ttl"):
        return
    request.ttl.SetInParent()
    _wire.set_seconds(request.ttl, timeout)
    if len(request.headers) < _HEADERS_MAX:
        request.headers.add(name=_HEADER, integer=int((time.time() + timeout) * 1000))


class Callers:
    """The baseline of each caller: the least time that its requests seemed to need until stored."""

    def __init__(self) -> None:
        self._baselines: dict[str, tuple[float, float]] = {}

    def lateness(self, delivery: Any) -> float | None:
        """Seconds by which a request's time to live outlasts its deadline, if it has one."""
        message = delivery.message
        if not message.reply_to or not message.HasField("ttl") or message.HasField("death"):
            return None
        header = next((one for one in message.headers if one.name == _HEADER), None)
        if header is None or not header.HasField("integer"):
            return None
        stored = _wire.seconds(delivery.enqueued_at)
        excess: float = stored + _wire.seconds(message.ttl) - header.integer / 1000
        now = time.monotonic()
        least, confirmed_at = self._baselines.get(message.reply_to, (excess, now))
        if excess < least or now - confirmed_at > _BASELINE_SECONDS:
            least = excess
        lateness = max(excess - least - _TOLERANCE_SECONDS, 0.0)
        if lateness == 0:
            if len(self._baselines) >= _CALLERS_MAX:
                self._baselines.clear()
            self._baselines[message.reply_to] = least, now
        return lateness
