"""Checks that all brokers of the cluster support a field. Older ones ignore unknown fields."""

import asyncio
from typing import Any

from . import _wire
from ._backoff import Backoff
from ._core import Core
from .errors import MillraceError

FIELDS_LEVEL = 3
"""The lowest feature level at which brokers support all fields of a message."""
GROUPS_LEVEL = 4
"""The lowest feature level with consumer groups."""
SELECTORS_LEVEL = 5
DRAINS_LEVEL = 5
"""The lowest feature level at which a consumer can withdraw its credit."""

_FIRST_FIELDS = frozenset([*range(1, 11), 20])
"""Numbers of the fields that version 0.1.0 supports."""


def newer_field(message: Any) -> str | None:
    """Returns the name of a field that is set and needs the level; None if there is none."""
    names = (field.name for field, _ in message.ListFields() if field.number not in _FIRST_FIELDS)
    return next(names, None)


async def require(core: Core, field: str, level: int = FIELDS_LEVEL) -> None:
    """Fails if the cluster lacks the level that `field` needs. Runs on the client's thread."""
    loop = asyncio.get_running_loop()
    end = loop.time() + core.options.call_seconds
    backoff = Backoff()
    while True:
        try:
            state = await core.call("Routing/Metadata", _wire.RoutingRequest(), _wire.RoutingState)
            has = state.feature_level if state.HasField("feature_level") else None
        except MillraceError as error:
            if error.reason != "UNIMPLEMENTED":
                raise
            has = None
        if has is None or 0 < has < level:
            found = "a version from before it" if has is None else has
            raise MillraceError(
                "INVALID_ARGUMENT",
                f"{field} needs feature level {level}, and the cluster has {found}",
                metadata={"field": field, "feature_level": str(level)},
            )
        if has:
            core.routing.reached_level(has)
            return
        if loop.time() >= end:
            raise MillraceError("SHARD_UNAVAILABLE", "not every node has said yet what it can do")
        await asyncio.sleep(backoff.delay())


async def wait_for(core: Core, field: str, level: int) -> None:
    """Like `require`, but tries for as long as no broker answers."""
    backoff = Backoff()
    while core.routing.feature_level < level:
        try:
            await require(core, field, level)
            return
        except MillraceError as error:
            if not (error.passes() or error.retryable or error.reason == "DEADLINE_EXCEEDED"):
                raise
        await asyncio.sleep(backoff.delay())
