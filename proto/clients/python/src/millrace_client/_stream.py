"""Connections to servers, and calls over them."""

import asyncio
import math
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

import grpc
import grpc.aio

from . import errors
from ._proxy import ForwardProxy
from ._tls import Tls
from .errors import MillraceError

_REPLY_BYTES_MAX = 20 << 20
"""Upper bound for a reply: 4 MiB or one message of the largest size, and the overhead."""
_KEEPALIVE_MS = 5_000
_RECONNECT_MS = (50, 2_000)
_OPEN_SECONDS = 10.0


@dataclass(eq=False)
class Route:
    """A connection to a server, and why it was chosen."""

    url: str
    channel: grpc.aio.Channel
    token: str | None
    server: int | None = None
    """Index of a configured server; None for a node that the cluster has reported."""
    node: str | None = None
    """Id of a node that the cluster has reported."""
    recipient: str | None = None
    """Names this node and its cluster: another one may have taken over the address."""
    shard: int | None = None
    """The shard of the queue or partition that the call is about, if it is known."""
    leader: str | None = None
    """The node that led the shard when the route was chosen."""

    def metadata(self) -> tuple[tuple[str, str], ...]:
        """The headers of a call."""
        token = self.token and f"Bearer {self.token}"
        headers = (("authorization", token), ("millrace-to", self.recipient))
        return tuple((name, value) for name, value in headers if value is not None)


def connect(url: str, tls: Tls, proxy: ForwardProxy) -> grpc.aio.Channel:
    """Creates the connection to a server. The first call opens it."""
    parts = urlsplit(url)
    port = parts.port or (443 if parts.scheme == "https" else 80)
    host = f"[{parts.hostname}]" if ":" in (parts.hostname or "") else parts.hostname
    options = [
        ("grpc.max_receive_message_length", _REPLY_BYTES_MAX),
        ("grpc.max_send_message_length", -1),
        ("grpc.keepalive_time_ms", _KEEPALIVE_MS),
        ("grpc.keepalive_timeout_ms", _KEEPALIVE_MS),
        # By default, gRPC notices a stopped server only after a minute.
        ("grpc.http2.ping_timeout_ms", _KEEPALIVE_MS),
        ("grpc.http2.max_pings_without_data", 0),
        ("grpc.initial_reconnect_backoff_ms", _RECONNECT_MS[0]),
        ("grpc.min_reconnect_backoff_ms", _RECONNECT_MS[1]),
        ("grpc.max_reconnect_backoff_ms", _RECONNECT_MS[1]),
        # Otherwise, the clients of a process share connections, and one may close another's.
        ("grpc.use_local_subchannel_pool", 1),
        *proxy.options(parts.hostname),
    ]
    if parts.scheme == "https":
        return grpc.aio.secure_channel(f"{host}:{port}", tls.credentials(), options=options)
    return grpc.aio.insecure_channel(f"{host}:{port}", options=options)


class Call:
    """A call with a single reply."""

    def __init__(self, route: Route, method: str, request: Any, reply: Any, seconds: float) -> None:
        call = route.channel.unary_unary(
            f"/millrace.v1.{method}", type(request).SerializeToString, reply.FromString
        )
        self._call = call(request, timeout=max(seconds, 0.001), metadata=route.metadata())
        self._is_lost = False

    async def answer(self) -> Any:
        """Returns the reply."""
        try:
            return await self._call
        except grpc.aio.AioRpcError as failure:
            raise _error(failure) from None
        except asyncio.CancelledError:
            if not self._is_lost:
                raise
            raise stands_still() from None

    def lose(self) -> None:
        """Ends the call as if its connection was lost, because the server stands still."""
        self._is_lost = self._call.cancel()


async def ask(route: Route, method: str, request: Any, reply: Any, seconds: float) -> Any:
    """Calls a method with a single reply, and returns it."""
    return await Call(route, method, request, reply, seconds).answer()


def stands_still() -> MillraceError:
    """The error of calls that the client has ended, because their server is silent."""
    text = "the server stands still, and another one takes over"
    return MillraceError(errors.CONNECTION_LOST, text, applied="unknown")


class Stream:
    """A call in which the client sends frames and receives replies."""

    def __init__(
        self,
        route: Route,
        method: str,
        frame: Any,
        reply: Any,
        answered: Callable[[Route], None],
    ) -> None:
        """Opens the call. `answered` is called after the first reply."""
        self.route = route
        self._answered = answered
        self.opened_at = self.heard_at = time.monotonic()
        self.renew_at = math.inf
        """When to look for a newer token, on the clock of `time.monotonic`."""
        self.moved_at: float | None = None
        """When another node than that of the route was first known to lead."""
        self.has_answered = False
        self.is_outdated = False
        """Whether a new stream should replace this one, on another server or with a newer token."""
        self.has_ended = False
        self.error: MillraceError | None = None
        """Why the stream has ended, unless the server ended it normally."""
        self.on_send: Callable[[], None] | None = None
        """Called before each frame. With it, `answered` is called after each reply."""
        self._changed: asyncio.Event | None = None
        self._hearing: asyncio.Task[None] | None = None
        self._opening: asyncio.Future[None] | None = None
        self._lost: MillraceError | None = None
        open_call = route.channel.stream_stream(
            f"/millrace.v1.{method}", frame.SerializeToString, reply.FromString
        )
        self._call = open_call(metadata=route.metadata())

    async def send(self, frame: Any) -> None:
        """Sends a frame."""
        if self.on_send is not None:
            self.on_send()
        try:
            if self.has_answered:
                await self._call.write(frame)
            else:
                self._opening = asyncio.ensure_future(self._call.write(frame))
                await self._opening
        except grpc.aio.AioRpcError as failure:
            raise _error(failure) from None
        except asyncio.CancelledError:
            if self._lost is None:
                raise
            raise self._lost from None
        except asyncio.InvalidStateError:
            raise self._lost or await self._end() from None

    async def first(self) -> Any:
        """Returns the first reply. Fails if the server does not open the stream in time."""
        try:
            return await asyncio.wait_for(self._read(), _OPEN_SECONDS)
        except TimeoutError:
            self.cancel()
            text = f"the server did not open the stream within {_OPEN_SECONDS:.0f} s"
            raise MillraceError(errors.UNREACHABLE, text) from None

    def listen(self, hear: Callable[[Any], object], changed: asyncio.Event) -> asyncio.Task[None]:
        """Passes replies to `hear` in the background, until the stream ends.

        Sets `changed` after each reply, at the end, and when the stream is outdated.
        """
        self._changed = changed
        self._hearing = asyncio.get_running_loop().create_task(self._listen(hear, changed))
        return self._hearing

    def outdate(self) -> None:
        """Asks the owner of the stream to replace it. What was sent still gets its answers."""
        self.is_outdated = True
        if self._changed is not None:
            self._changed.set()

    async def finish(self) -> None:
        """Tells the server that no more frames follow."""
        await self._call.done_writing()

    def cancel(self) -> None:
        """Ends the call at once."""
        if self._hearing is not None:
            self._hearing.cancel()
        self._call.cancel()

    def lose(self) -> None:
        """Ends the call as if its connection was lost, because the server stands still."""
        self._lost = stands_still()
        self._call.cancel()
        if self._opening is not None:
            # gRPC never ends a write whose call is cancelled before it has a connection.
            self._opening.cancel()

    async def _listen(self, hear: Callable[[Any], object], changed: asyncio.Event) -> None:
        try:
            while (reply := await self._read()) is not None:
                hear(reply)
                changed.set()
        except MillraceError as failure:
            self.error = failure
        except Exception as failure:  # the owner must never wait for nothing
            self.error = MillraceError("PROTOCOL", repr(failure), applied="unknown")
        finally:
            self.has_ended = True
            changed.set()

    async def _read(self) -> Any:
        """Returns the next reply; None if the server has ended the call without an error."""
        try:
            reply = await self._call.read()
        except grpc.aio.AioRpcError as failure:
            raise _error(failure) from None
        except asyncio.CancelledError:
            if self._lost is None:
                raise
            raise self._lost from None
        if reply is grpc.aio.EOF:
            if await self._call.code() != grpc.StatusCode.OK:
                raise self._lost or await self._end()
            return None
        self.heard_at = time.monotonic()
        if not self.has_answered or self.on_send is not None:
            self.has_answered = True
            self._answered(self.route)
        return reply

    async def _end(self) -> MillraceError:
        code = await self._call.code()
        details = _details(await self._call.trailing_metadata())
        return errors.from_status(code.name, await self._call.details() or "", details)


def _error(failure: grpc.aio.AioRpcError) -> MillraceError:
    details = _details(failure.trailing_metadata())
    return errors.from_status(failure.code().name, failure.details() or "", details)


def _details(metadata: Any) -> bytes | None:
    for name, value in metadata or ():
        if name == "grpc-status-details-bin":
            return bytes(value)
    return None
