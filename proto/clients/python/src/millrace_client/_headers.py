"""Converts the values of headers between Python and the protocol."""

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any

from . import _wire

type HeaderValue = (
    str
    | bytes
    | int
    | float
    | bool
    | datetime
    | Sequence[HeaderValue]
    | Mapping[str, HeaderValue]
    | None
)
type Headers = Mapping[str, HeaderValue] | Iterable[tuple[str, HeaderValue]]


def write(headers: Any, values: Headers) -> None:
    """Adds headers to a message."""
    pairs = values.items() if isinstance(values, Mapping) else values
    for name, value in pairs:
        _write_value(headers.add(name=name), value, name)


def read(header: Any) -> HeaderValue:
    """Returns the value of a header. Of fields of a table with the same name, keeps the last."""
    kind = header.WhichOneof("value")
    if kind is None:
        return None
    if kind == "time":
        return _wire.time(header.time)
    if kind == "list":
        return [read(entry) for entry in header.list.entries]
    if kind == "table":
        return {entry.name: read(entry) for entry in header.table.entries}
    value: HeaderValue = getattr(header, kind)
    return value


def _write_value(header: Any, value: HeaderValue, name: str) -> None:
    if value is None:
        return
    if isinstance(value, bool):
        header.boolean = value
    elif isinstance(value, str):
        header.text = value
    elif isinstance(value, bytes):
        header.binary = value
    elif isinstance(value, int):
        header.integer = value
    elif isinstance(value, float):
        header.decimal = value
    elif isinstance(value, datetime):
        _wire.set_time(header.time, value)
    elif isinstance(value, Mapping):
        header.table.SetInParent()
        for field, inner in value.items():
            _write_value(header.table.entries.add(name=field), inner, name)
    elif isinstance(value, (list, tuple)):
        header.list.SetInParent()
        for inner in value:
            _write_value(header.list.entries.add(), inner, name)
    else:
        kind = type(value).__name__
        known = "text, bytes, numbers, bool, datetime, None, or lists and dicts of them"
        raise TypeError(f"header {name!r} has a {kind}: want {known}")
