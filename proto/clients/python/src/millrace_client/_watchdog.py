"""Ends calls whose server stands still, long before the keepalive would.

A server counts as silent only if another broker answers, so a client that is slow or cut off
itself, or has a lone broker, keeps waiting. Everything runs on the client's thread.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from . import _wire, errors
from ._stream import Route, ask, stands_still
from .errors import MillraceError

if TYPE_CHECKING:
    from ._routing import Routing

SILENT_SECONDS = 0.25
"""Time for which a call may stay silent after another node became the leader. A node that notices
the change ends its calls within this time."""
_SUSPECT_SECONDS = 0.5
"""Time without an answer after which a server is probed."""
_PROBE_SECONDS = 1.0
_LOOK_SECONDS = 0.1
_NO_ANSWER = frozenset({"DEADLINE_EXCEEDED", errors.UNREACHABLE, errors.CONNECTION_LOST})


@dataclass(slots=True)
class _Waiting:
    lose: Callable[[], object]
    is_over: Callable[[], bool] | None
    since: float = field(default_factory=time.monotonic)
    moved_at: float = math.inf


class Watchdog:
    """Knows what waits for an answer, by its route."""

    def __init__(self, routing: Routing) -> None:
        self._routing = routing
        self._waiting: dict[Route, _Waiting] = {}
        self._probed: set[str] = set()
        self._timer: asyncio.TimerHandle | None = None

    def watch(
        self, route: Route, lose: Callable[[], object], is_over: Callable[[], bool] | None = None
    ) -> None:
        """Calls `lose` if the server turns out to be silent, or another node leads.

        The watch ends with `forget`, or when the server answers a probe and `is_over` is true.
        """
        if route not in self._waiting:
            self._waiting[route] = _Waiting(lose, is_over)
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(_LOOK_SECONDS, self._look)

    def heard(self, route: Route) -> None:
        """Notes a sign of life, after which the watch goes on."""
        if (waiting := self._waiting.get(route)) is not None:
            waiting.since = time.monotonic()

    def forget(self, route: Route) -> None:
        """Ends a watch."""
        self._waiting.pop(route, None)

    def close(self) -> None:
        """Ends all watches."""
        self._waiting.clear()

    def _look(self) -> None:
        now = time.monotonic()
        for route, waiting in tuple(self._waiting.items()):
            if self._routing.has_moved(route):
                waiting.moved_at = min(waiting.moved_at, now)
            if now >= waiting.moved_at + SILENT_SECONDS:
                self._waiting.pop(route).lose()
            elif now < waiting.since + _SUSPECT_SECONDS or route.url in self._probed:
                continue
            elif self._routing.has_others():
                self._probed.add(route.url)
                self._routing.spawn(self._probe(route))
            elif waiting.is_over is not None and waiting.is_over():
                self.forget(route)
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(_LOOK_SECONDS, self._look) if self._waiting else None

    async def _probe(self, suspect: Route) -> None:
        try:
            is_silent = not await answers(suspect) and await self._another_answers(suspect)
        finally:
            self._probed.discard(suspect.url)
        if is_silent:
            self._routing.failed(suspect, stands_still())
        for route, waiting in tuple(self._waiting.items()):
            if route.channel is not suspect.channel:
                continue
            waiting.since = time.monotonic()
            if is_silent:
                self._waiting.pop(route).lose()
            elif waiting.is_over is not None and waiting.is_over():
                self.forget(route)

    async def _another_answers(self, suspect: Route) -> bool:
        try:
            others = self._routing.others(suspect)
        except MillraceError:
            # The token cannot be read. The calls of the program report it.
            return False
        probes = [asyncio.ensure_future(answers(route)) for route in others]
        try:
            for probe in asyncio.as_completed(probes):
                if await probe:
                    return True
            return False
        finally:
            for task in probes:
                task.cancel()


async def answers(route: Route) -> bool:
    """Whether a server answers at once. A refusal is an answer, too."""
    request, reply = _wire.RoutingRequest(), _wire.RoutingState
    try:
        await ask(route, "Routing/Metadata", request, reply, _PROBE_SECONDS)
    except MillraceError as error:
        return error.reason not in _NO_ANSWER
    return True
