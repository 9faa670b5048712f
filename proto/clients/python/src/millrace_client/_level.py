"""Checks that all brokers of the cluster support a field. Older ones ignore unknown fields."""

from __future__ import annotations

import asyncio
from typing import Any

from . import _wire
from ._backoff import Backoff
from ._core import Core
from ._routing import FIELDS_LEVEL
from .errors import MillraceError

GROUPS_LEVEL = 4
"""The lowest feature level with consumer groups."""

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
            core.routing.knows_new_fields = True
            return
        if loop.time() >= end:
            raise MillraceError("SHARD_UNAVAILABLE", "not every node has said yet what it can do")
        await asyncio.sleep(backoff.delay())
