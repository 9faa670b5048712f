"""Checks arguments at the call, so that no mistake reaches the client's thread."""

import numbers
from datetime import timedelta
from decimal import Decimal

_SECONDS_MAX = 315_576_000_000
"""Ten thousand years, the longest duration of the protocol."""


def wrong(name: str, value: object, wanted: str) -> TypeError:
    """Returns the error for an argument of a wrong type."""
    return TypeError(f"{name} {value!r:.60}: want {wanted}")


def seconds(name: str, value: object) -> float | None:
    """Converts an optional duration to seconds."""
    if value is None:
        return None
    if isinstance(value, timedelta):
        return value.total_seconds()
    if not isinstance(value, (numbers.Real, Decimal)):
        raise wrong(name, value, "a number of seconds, or a timedelta")
    if not abs(float(value)) <= _SECONDS_MAX:
        raise ValueError(f"{name} {value}: at most {_SECONDS_MAX} seconds")
    return float(value)


def count(name: str, value: object, least: int = 1) -> None:
    """Checks an optional whole number."""
    if value is None:
        return
    if not isinstance(value, numbers.Integral):
        raise wrong(name, value, "a whole number")
    if int(value) < least:
        raise ValueError(f"{name} {value}: at least {least}")
