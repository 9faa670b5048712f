"""Messages, and the answers to publishes."""

from annotationlib import Format, get_annotations
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any, Literal, TypedDict, Unpack

from . import _arguments, _headers, _wire

HeaderValue = _headers.HeaderValue
Headers = _headers.Headers
# No `type` statement, which `isinstance` would refuse.
Payload = bytes | bytearray | memoryview | str

_TEXT_KEY_BYTES_MAX = 256
"""Maximum length of a key in the text field of the protocol."""


@dataclass(frozen=True, slots=True)
class Receipt:
    """Acknowledges a message. `offset` is None if the queue answers before it is known."""

    partition: int
    offset: int | None
    durability: Literal["synced", "replicated", "received"]
    replicas: int
    duplicate: bool
    """Whether an earlier attempt had already stored the message."""
    address: str = field(default="", compare=False, repr=False)
    """The queue or topic that the message was published to."""


@dataclass(frozen=True, slots=True)
class Death:
    """Why and where a message became a dead letter."""

    queue: str
    offset: int
    reason: Literal["max_deliveries", "rejected", "expired", "displaced", "other"]
    note: str
    attempts: int
    died_at: datetime
    count: int


@dataclass(frozen=True, slots=True)
class Origin:
    """The original header of a message that the broker converted from another protocol."""

    protocol: str
    header: bytes


class Fields(TypedDict, total=False):
    """What a message can have besides its payload, as keyword arguments."""

    key: str | bytes
    """Keeps messages of a topic in order. The key `""` means that there is none, `b""` is a key."""
    subject: str
    """Dotted words, which the patterns of bindings match."""
    headers: Headers
    id: str
    content_type: str
    content_encoding: str
    correlation_id: str
    reply_to: str
    traceparent: str
    dedup_id: str
    """Recognises a message that is published again, also by another process."""
    type: str
    app_id: str
    user_id: str
    priority: int | None
    """0 to 255. Messages with a higher priority are delivered first."""
    ttl: float | None
    """Time in seconds until the message expires."""
    deliver_at: datetime | None
    """Queues do not deliver the message before this time."""
    delay: float | timedelta | None
    """Sets `deliver_at` to this many seconds after the call, by the clock of this machine."""
    produced_at: datetime | None
    origin: Origin | None


_TEXTS = frozenset(
    {
        "subject",
        "id",
        "content_type",
        "content_encoding",
        "correlation_id",
        "reply_to",
        "traceparent",
        "dedup_id",
        "type",
        "app_id",
        "user_id",
        "priority",
    }
)
"""Fields with the same value in the protocol."""
_NAMES = frozenset(Fields.__annotations__)


def encode(payload: Payload | None, **fields: Unpack[Fields]) -> Any:
    """Converts a message for the protocol. Text is encoded as UTF-8.

    A payload of None means that the value of the key was deleted.
    """
    message = _wire.Message()
    if isinstance(payload, str):
        message.payload = payload.encode()
    elif isinstance(payload, (bytes, bytearray, memoryview)):
        message.payload = bytes(payload)
    elif payload is None:
        message.no_payload = True
    else:
        kind = type(payload).__name__
        raise TypeError(f"the payload is a {kind}: want bytes or text, such as that of json.dumps")
    if fields.get("delay") is not None and fields.get("deliver_at") is not None:
        raise ValueError("delay and deliver_at: a message can have only one of them")
    for name, value in fields.items():
        # Most messages have few fields, and setting one costs more than everything else here.
        if value is None or value == "":
            continue
        if name not in _NAMES:
            known = ", ".join(sorted(_NAMES))
            raise TypeError(f"a message has no {name!r}, but it can have {known}")
        try:
            if name in _TEXTS:
                setattr(message, name, value)
            else:
                _write(message, name, value)
        except (TypeError, AttributeError) as error:
            if name in ("headers", "ttl", "delay") and isinstance(error, TypeError):
                raise
            wanted = get_annotations(Fields, format=Format.STRING)[name]
            raise _arguments.wrong(name, value, wanted) from error
    return message


def _write(message: Any, name: str, value: Any) -> None:
    """Writes a field whose value is converted."""
    if name == "key":
        _write_key(message, value)
    elif name == "headers":
        _headers.write(message.headers, value)
    elif name == "ttl":
        message.ttl.SetInParent()
        _wire.set_seconds(message.ttl, _arguments.seconds(name, value) or 0.0)
    elif name == "delay":
        _wire.set_time(message.deliver_at, _due_time(value))
    elif name in ("deliver_at", "produced_at"):
        _wire.set_time(getattr(message, name), value)
    else:
        message.origin.protocol, message.origin.header = value.protocol, value.header


def _due_time(delay: object) -> datetime:
    seconds = _arguments.seconds("delay", delay) or 0.0
    if seconds < 0:
        raise ValueError(f"delay {delay}: at least 0")
    try:
        return datetime.now(UTC) + timedelta(seconds=seconds)
    except OverflowError:
        raise ValueError(f"delay {delay}: must end before the year 10000") from None


def key_of(message: Any) -> bytes | None:
    """Returns the key from the field that has it; None if there is none."""
    key: str = message.key
    if key:
        return key.encode()
    return bytes(message.binary_key) if message.HasField("binary_key") else None


def _write_key(message: Any, key: str | bytes) -> None:
    """Writes texts to the field that all brokers and clients support, other keys to the new one."""
    whole = key.encode() if isinstance(key, str) else key
    try:
        text = whole.decode()
    except UnicodeDecodeError:
        text = ""
    if text and len(whole) <= _TEXT_KEY_BYTES_MAX:
        message.key = text
    else:
        message.binary_key = whole


class Content:
    """The fields of a received message that its publisher has set."""

    __slots__ = ("_message",)

    def __init__(self, message: Any) -> None:
        self._message = message

    @property
    def payload(self) -> bytes:
        """The content. Also empty if the message has no payload; see `has_payload`."""
        payload: bytes = self._message.payload
        return payload

    @property
    def has_payload(self) -> bool:
        """False if the message says that the value of its key was deleted."""
        return not self._message.no_payload

    @property
    def key(self) -> str:
        """The key. Empty if there is none, or if it is not a text; see `key_bytes`."""
        try:
            return (self.key_bytes or b"").decode()
        except UnicodeDecodeError:
            return ""

    @property
    def key_bytes(self) -> bytes | None:
        """The key as bytes; None if there is none."""
        return key_of(self._message)

    @property
    def subject(self) -> str:
        """The subject, which the patterns of bindings match."""
        return str(self._message.subject)

    @property
    def headers(self) -> list[tuple[str, HeaderValue]]:
        """Names and values in order. A name may occur several times."""
        return [(header.name, _headers.read(header)) for header in self._message.headers]

    def header(self, name: str) -> HeaderValue | None:
        """Returns the value of the first header with this name; None if there is none."""
        return next((value for known, value in self.headers if known == name), None)

    @property
    def id(self) -> str:
        """The id that the publisher gave to the message."""
        return str(self._message.id)

    @property
    def content_type(self) -> str:
        """The payload's media type."""
        return str(self._message.content_type)

    @property
    def content_encoding(self) -> str:
        """Encoding of the payload, such as `gzip`."""
        return str(self._message.content_encoding)

    @property
    def correlation_id(self) -> str:
        """Id that connects a request with its answer."""
        return str(self._message.correlation_id)

    @property
    def reply_to(self) -> str:
        """Address for the answer."""
        return str(self._message.reply_to)

    @property
    def traceparent(self) -> str:
        """The W3C trace context."""
        return str(self._message.traceparent)

    @property
    def type(self) -> str:
        """Kind of the message, such as `OrderPlaced`."""
        return str(self._message.type)

    @property
    def app_id(self) -> str:
        """The program that sent the message."""
        return str(self._message.app_id)

    @property
    def user_id(self) -> str:
        """The user on whose behalf the message was sent. Not verified by brokers."""
        return str(self._message.user_id)

    @property
    def priority(self) -> int | None:
        """0 to 255. Messages with a higher priority are delivered first."""
        return self._message.priority if self._message.HasField("priority") else None

    @property
    def ttl(self) -> float | None:
        """Time in seconds until the message expires."""
        return _wire.seconds(self._message.ttl) if self._message.HasField("ttl") else None

    @property
    def deliver_at(self) -> datetime | None:
        """Earliest time at which queues deliver the message."""
        return self._time("deliver_at")

    @property
    def produced_at(self) -> datetime | None:
        """Time at which the message was created, by its publisher's clock."""
        return self._time("produced_at")

    @property
    def origin(self) -> Origin | None:
        """The message in its original protocol; None if it was published over this one."""
        if not self._message.HasField("origin"):
            return None
        return Origin(self._message.origin.protocol, self._message.origin.header)

    @property
    def death(self) -> Death | None:
        """Why the message is a dead letter; None for other messages."""
        if not self._message.HasField("death"):
            return None
        death = self._message.death
        reasons: dict[int, Literal["max_deliveries", "rejected", "expired", "displaced"]] = {
            1: "max_deliveries",
            2: "rejected",
            3: "expired",
            4: "displaced",
        }
        return Death(
            queue=death.queue,
            offset=death.offset,
            reason=reasons.get(death.reason, "other"),
            note=death.note,
            attempts=death.attempts,
            died_at=_wire.time(death.died_at),
            count=death.count,
        )

    def _time(self, field: str) -> datetime | None:
        return _wire.time(getattr(self._message, field)) if self._message.HasField(field) else None


class Event(Content):
    """A message that was read from a topic."""

    __slots__ = (
        "_epoch",
        "_is_committed",
        "_is_in_commit",
        "_may_commit_later",
        "_member",
        "offset",
        "partition",
        "stored_at",
    )

    def __init__(self, stored: Any) -> None:
        super().__init__(stored.message)
        self.partition: int = stored.partition
        self.offset: int = stored.offset
        self.stored_at: datetime = _wire.time(stored.stored_at)
        self._member: Any = None
        """The `SubscribeOpen` of the group's member that has read the message."""
        self._epoch = 0
        self._is_committed = False
        self._is_in_commit = False
        self._may_commit_later = False

    def __repr__(self) -> str:
        return f"<Event partition={self.partition} offset={self.offset} {self.payload[:40]!r}>"


class Answer(Content):
    """The answer to a request."""

    __slots__ = ()

    def __repr__(self) -> str:
        return f"<Answer {self.payload[:40]!r}>"
