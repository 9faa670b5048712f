"""The state of a client, for readiness probes and metrics."""

import time
from collections.abc import Iterable
from dataclasses import dataclass

from ._consumer import Session
from ._routing import Routing


@dataclass(frozen=True, slots=True)
class Health:
    """State of a client, for readiness probes and metrics.

    A liveness probe that uses it would restart all services while the broker is unavailable.
    """

    connected: bool
    """Whether there is a connection to a broker now."""
    silence: float | None
    """Seconds since the last reply on a stream; None if there never was one."""
    in_hand: int
    """Number of messages that the program has taken and not settled."""
    oldest: float
    """Seconds since the program took the oldest of these messages; 0 without any."""


async def observe(routing: Routing, sessions: Iterable[Session]) -> Health:
    """Returns the current state. Runs on the client's thread."""
    taken = [one._begun_at for session in sessions for one in session._in_hand() if one._begun_at]
    now, heard_at = time.monotonic(), routing.heard_at()
    return Health(
        connected=routing.is_connected(),
        silence=None if heard_at is None else now - heard_at,
        in_hand=len(taken),
        oldest=now - min(taken, default=now),
    )
