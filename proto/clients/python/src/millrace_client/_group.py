"""The settings of a reader in a consumer group."""

import secrets
from dataclasses import dataclass
from typing import Any, TypedDict

from . import _arguments, _wire
from ._reader import AHEAD_BYTES, AHEAD_MESSAGES, Position, set_position

_SESSION_SECONDS = (6.0, 1_800.0)


class GroupOptions(TypedDict, total=False):
    """The keyword arguments of `read_group`."""

    start: Position
    """Where a group begins that has no cursor in the topic yet; the oldest message by default."""
    instance: str
    """Makes the member static: after it has stopped, its partitions wait for `session_timeout` for
    a member with the same instance."""
    concurrency: int
    """Number of handlers that run at the same time, each for another partition; 1 by default."""
    attempts_max: int
    """How often a message is given to the handler before the call fails with `HANDLER_FAILED`; 10
    by default, and 0 means for ever."""
    grace: float
    """Seconds that running handlers have at the end; 25 by default."""
    session_timeout: float
    """A member that is silent for this many seconds loses its partitions: 6 to 1800, and 30 by
    default."""
    prefetch: int
    """Upper bound for the messages that are received and not handled; 1024 by default."""


@dataclass(frozen=True)
class GroupSettings:
    """The options of a call, checked and with their defaults."""

    opening: Any
    """The first frame of each stream, without what changes from one stream to the next."""
    concurrency: int
    attempts_max: int
    grace: float
    silence: float
    """A stream that is silent for this many seconds counts as ended."""


def settings(address: str, group: str, options: GroupOptions) -> GroupSettings:
    """Raises `TypeError` or `ValueError` for options with which no member can run."""
    for name in options.keys() - GroupOptions.__annotations__.keys():
        raise TypeError(f"read_group has no argument {name!r}")
    for name, least in (("concurrency", 1), ("attempts_max", 0), ("prefetch", 1)):
        _arguments.count(name, options.get(name), least)
    instance = options.get("instance") or ""
    if not isinstance(instance, str):
        raise _arguments.wrong("instance", instance, "text")
    if not isinstance(group, str) or not group:
        raise _arguments.wrong("group", group, "a name")
    session = _arguments.seconds("session_timeout", options.get("session_timeout", 30.0)) or 0.0
    if not _SESSION_SECONDS[0] <= session <= _SESSION_SECONDS[1]:
        raise ValueError(f"session_timeout {session:g}: 6 to 1800 seconds")
    credit = {"messages": options.get("prefetch", AHEAD_MESSAGES), "bytes": AHEAD_BYTES}
    member = {"group": group, "instance": instance, "member": secrets.token_hex(16)}
    frame = _wire.SubscribeFrame(open={"address": address, "credit": credit, **member})
    set_position(getattr(frame.open, "from"), options.get("start", "earliest"))
    _wire.set_seconds(frame.open.session_timeout, session)
    return GroupSettings(
        opening=frame,
        concurrency=options.get("concurrency") or 1,
        attempts_max=options.get("attempts_max", 10),
        grace=_arguments.seconds("grace", options.get("grace", 25.0)) or 0.0,
        silence=session / 2,
    )
