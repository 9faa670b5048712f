"""Waiting: between attempts, and for events up to a time limit."""

import asyncio
import random

_SECONDS = (0.05, 2.0)

REFUSAL_PAUSE_SECONDS = 1.0
"""Time until a handler gets its message again after a temporary refusal of its commit."""


class Backoff:
    """Computes delays between attempts. They double up to a limit, with jitter."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Starts again with the shortest delay, after a success."""
        self._next = _SECONDS[0]

    def delay(self) -> float:
        """Returns the delay before the next attempt, in seconds."""
        whole = self._next
        self._next = min(whole * 2, _SECONDS[1])
        return whole * (0.5 + random.random() / 2)


async def wait_until(event: asyncio.Event, moment: float) -> None:
    """Waits for an event. At the given time of the loop's clock, sets the event itself."""
    timer = asyncio.get_running_loop().call_at(moment, event.set)
    try:
        await event.wait()
    finally:
        timer.cancel()
