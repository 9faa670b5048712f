"""Requests and their answers. All requests of a client share one address for answers."""

import asyncio
import time
import uuid
from collections.abc import Coroutine
from typing import Any

from . import _level, _wire, errors
from ._backoff import Backoff
from ._core import Core, Outcome
from ._publisher import Publisher
from ._stream import Route, Stream
from .errors import MillraceError
from .message import Answer

_REPLY_SECONDS = 5.0
"""Time for which an answer is published again while brokers restart."""
_LATE_REPLY_SECONDS = 1.0
"""The same after the deadline of the request."""
_REPLACED_SECONDS = 10.0
"""Time in which a server ends a stream that another one has replaced."""


class _Address:
    """An address for answers, with the requests that name it."""

    def __init__(self, opened: Any, route: Route) -> None:
        self.route = route
        self.name: str = opened.address
        self.session: bytes = opened.session
        self.ttl = _wire.seconds(opened.session_ttl)
        """Time in seconds for which the address can be resumed."""
        self.lost_at: float | None = None
        self.requests: dict[str, asyncio.Future[Answer]] = {}
        self.is_left = False
        """Whether its broker stops or stands still."""
        self.changed = asyncio.Event()
        self.ended = asyncio.Event()
        """Set when a request has ended."""

    def hear(self, reply: Any) -> None:
        """Gives an answer to its request. One that nobody waits for is ignored."""
        request = self.requests.get(reply.answer.message.correlation_id)
        if request is not None and not request.done():
            request.set_result(Answer(reply.answer.message))

    def leave(self) -> None:
        """Lets new requests use another address. Those that wait here can still get answers."""
        self.is_left = True
        self.changed.set()

    def lose(self) -> None:
        """Fails all requests, because no answer can arrive any more."""
        for request in self.requests.values():
            if not request.done():
                text = (
                    "the broker that kept the address for answers has stopped or cannot be "
                    "reached; the request may have been handled"
                )
                request.set_exception(MillraceError(errors.NO_ANSWER, text, applied="unknown"))


class Requests:
    """The requests of a client. Everything runs on the client's thread."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._task: asyncio.Task[None] | None = None
        self._opening: asyncio.Future[_Address] | None = None
        """The address for new requests, once it is open."""
        self._address: _Address | None = None
        """An address that is open or can be resumed."""
        self._error: MillraceError | None = None
        """Why there is no address at the moment."""
        self._leaving: set[asyncio.Task[None]] = set()

    async def ask(self, publisher: Publisher, message: Any, timeout: float) -> Answer:
        """Publishes a request, and returns its answer."""
        try:
            return await asyncio.wait_for(self._ask(publisher, message), timeout)
        except TimeoutError:
            if not message.reply_to and self._error is not None:
                raise self._error from None
            text = f"no answer came within {timeout:g} s"
            raise MillraceError(errors.NO_ANSWER, text, applied="unknown") from None

    async def _ask(self, publisher: Publisher, message: Any) -> Answer:
        address = await self._open()
        message.reply_to, message.correlation_id = address.name, str(uuid.uuid4())
        answer: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()
        address.requests[message.correlation_id] = answer
        self._watch(address)
        published: asyncio.Future[Any] | None = None
        try:
            while (obstacle := publisher.obstacle(message)) is not None:
                await asyncio.wrap_future(obstacle)
            published = asyncio.wrap_future(publisher.call(message))
            await asyncio.wait([answer, published], return_when=asyncio.FIRST_COMPLETED)
            if not answer.done():
                published.result()
            return await answer
        finally:
            if published is not None:
                published.cancel()
            del address.requests[message.correlation_id]
            address.ended.set()

    def _watch(self, address: _Address) -> None:
        # The watch outlasts a request, whose timeout may be shorter than a probe.
        self._core.routing.watchdog.watch(
            address.route, address.leave, lambda: not address.requests
        )

    async def _open(self) -> _Address:
        loop = asyncio.get_running_loop()
        if self._task is None or self._task.done():
            self._opening = loop.create_future()
            self._task = loop.create_task(self._run())
        assert self._opening is not None
        return await asyncio.shield(self._opening)

    async def _run(self) -> None:
        """Keeps an address open until the server refuses that."""
        backoff = Backoff()
        routing = self._core.routing
        while True:
            stream, error = None, None
            try:
                stream = await routing.open(
                    "Answers/Open", _wire.OpenAnswersRequest, _wire.AnswersReply
                )
                if await self._serve(stream, backoff):
                    continue
                error = MillraceError(errors.CONNECTION_LOST, "the server ended the stream")
            except MillraceError as failure:
                error = failure
            finally:
                if stream is not None and error is not None:
                    routing.ended(stream, error)
            self._error = error
            self._closed()
            is_gone = self._is_gone(error)
            if not is_gone and (stream is None or (self._address is None and not error.passes())):
                self._refused(error)
                return
            await asyncio.sleep(backoff.delay())

    async def _serve(self, stream: Stream, backoff: Backoff) -> bool:
        """Receives answers until the stream ends. Returns whether the next one follows at once."""
        session = b"" if self._address is None else self._address.session
        await stream.send(_wire.OpenAnswersRequest(session=session))
        await stream.finish()
        address = self._opened(await stream.first(), stream.route)
        backoff.reset()
        changed = address.changed
        if address.requests:
            self._watch(address)

        def hear(reply: Any) -> None:
            address.is_left = address.is_left or reply.HasField("drain")
            address.hear(reply)
            self._core.routing.watchdog.heard(stream.route)

        hearing = stream.listen(hear, changed)
        while not (stream.has_ended or stream.is_outdated or address.is_left):
            changed.clear()
            await changed.wait()
        if stream.error is not None:
            raise stream.error
        if address.is_left:
            # Look for another address, because the broker of this one stops or stands still.
            self._address = None
            self._closed()
            self._core.routing.failed(stream.route, MillraceError("DRAINING", "it shuts down"))
            self._keep(_leave(stream, hearing, address))
        elif stream.is_outdated:
            self._keep(_finish(stream, hearing))
        else:
            return False
        self._core.routing.release(stream)
        return True

    def _keep(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._leaving.add(task)
        task.add_done_callback(self._leaving.discard)

    def _opened(self, reply: Any, route: Route) -> _Address:
        if reply is None or not reply.HasField("opened"):
            raise MillraceError("PROTOCOL", "the first reply opens no address", applied="unknown")
        # Brokers open addresses from the feature level on at which they know all fields.
        self._core.routing.reached_level(_level.FIELDS_LEVEL)
        self._error = None
        if self._address is None:
            self._address = _Address(reply.opened, route)
        self._address.route, self._address.lost_at = route, None
        if self._opening is not None and not self._opening.done():
            self._opening.set_result(self._address)
        return self._address

    def _closed(self) -> None:
        """Lets new requests wait until an address is open again."""
        if self._opening is not None and self._opening.done():
            self._opening = asyncio.get_running_loop().create_future()

    def _is_gone(self, error: MillraceError) -> bool:
        """Whether an address cannot be resumed any more. Its requests fail then."""
        address = self._address
        if address is None:
            return False
        was_open = address.lost_at is None
        address.lost_at = address.lost_at or time.monotonic()
        # A delayed attempt to resume can end a stream that was accepted later. The address exists
        # then, and the next attempt tells.
        is_refused = error.reason == "SESSION_EXPIRED" and not was_open
        # Without requests, a new address is as good, and does not need the broker of this one.
        if address.requests and not is_refused and time.monotonic() - address.lost_at < address.ttl:
            return False
        self._address = None
        address.lose()
        return True

    def _refused(self, error: MillraceError) -> None:
        assert self._opening is not None
        if not self._opening.done():
            self._opening.set_exception(error)
            # Perhaps no request waits. That is no reason for a warning.
            self._opening.exception()


async def _finish(stream: Stream, hearing: asyncio.Task[None]) -> None:
    """Receives what the server has sent before the next stream took over."""
    await asyncio.wait([hearing], timeout=_REPLACED_SECONDS)
    stream.cancel()


async def _leave(stream: Stream, hearing: asyncio.Task[None], address: _Address) -> None:
    """Receives the last answers from a broker that stops, as long as requests wait for them."""
    try:
        while address.requests and not hearing.done():
            address.ended.clear()
            ended = asyncio.create_task(address.ended.wait())
            await asyncio.wait([hearing, ended], return_when=asyncio.FIRST_COMPLETED)
            ended.cancel()
    finally:
        stream.cancel()
        address.lose()


async def reply(
    core: Core, address: str, message: Any, outcome: Outcome[bool], awaited_until: float
) -> None:
    """Publishes an answer. The outcome is False if nobody waits for it any more."""
    request = _wire.PublishRequest(address=address, messages=[message])
    # The broker of the caller may stand still, and then the next request should not wait.
    seconds = min(max(awaited_until - time.monotonic(), _LATE_REPLY_SECONDS), _REPLY_SECONDS)
    try:
        call = core.call("Publisher/Publish", request, _wire.PublishResponse)
        response = await asyncio.wait_for(call, seconds)
        (result,) = response.results
        if result.HasField("refused"):
            raise errors.from_wire(result.refused)
        outcome.decide(True)
    except TimeoutError:
        if seconds < _REPLY_SECONDS:
            outcome.decide(False)
            return
        text = f"the answer was not confirmed within {_REPLY_SECONDS:g} s"
        outcome.decide(None, MillraceError(errors.CONNECTION_LOST, text, applied="unknown"))
    except MillraceError as error:
        if error.reason in ("NO_SUCH_QUEUE", "NO_SUCH_TOPIC"):
            outcome.decide(False)
        else:
            outcome.decide(None, error)
