"""Decides to which server a call goes.

That is the leader of its queue or partition, if it is known and can be reached. Otherwise it is a
configured server, which forwards the call. Streams follow their leader, and are replaced before
their token ends. Everything runs on the client's thread.
"""

import asyncio
import contextlib
import logging
import math
import random
import time
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

import grpc.aio

from . import _wire, errors
from ._backoff import Backoff
from ._listener import Listener
from ._proxy import ForwardProxy
from ._stream import Route, Stream, ask, connect
from ._tls import Tls
from ._token import seconds_to_renewal
from ._view import Node, View
from ._watchdog import SILENT_SECONDS, Watchdog, answers
from .errors import MillraceError

log = logging.getLogger("millrace_client")

_STREAMS_MAX = 900
"""Upper bound for the streams of one connection. A broker allows 1000 calls of all kinds."""
_LEARN_SECONDS = 1.0
"""Time for which the first call waits to learn the leaders. After that, it is forwarded."""
_CONNECT_SECONDS = 1.0
"""Time for which a call waits for the first connection to a leader. After that, it is forwarded."""
_GREET_SECONDS = 5.0
"""Time limit for this connection, which is opened in the background."""
_RETURN_SECONDS = 1.0
"""Pause between the probes of a configured server that is away."""
_LOSS_SECONDS = 1.0
"""Time after a failure at which the program is told, if no connection is open then."""
_DETOUR_SECONDS_MIN = 1.0
"""A stream is not replaced sooner than this, so that contradicting reports do no harm."""
_OTHER_SECONDS = (2.0, 60.0)
"""Pauses between attempts to watch a second node."""
_UNSUPPORTED_SECONDS = 300.0
"""Pause after which a server without routing is asked again, because it may have been upgraded."""

_NOT_FOUND = frozenset({"NO_SUCH_QUEUE", "NO_SUCH_TOPIC", "NO_SUCH_PARTITION"})
_AWAY = frozenset({errors.CONNECTION_LOST, errors.UNREACHABLE, "DRAINING"})
"""Reasons that concern the whole server."""
_NO_CHANGE = frozenset({"OVERLOADED", "CREDENTIAL_EXPIRED", "QUOTA_EXCEEDED"})
"""Transient reasons that another server would have, too."""


@dataclass(frozen=True)
class Options:
    """Settings of the connections."""

    servers: tuple[str, ...]
    tls: Tls
    proxy: ForwardProxy
    token: Callable[[], str | None]
    listener: Listener
    call_seconds: float
    direct: bool = True
    """Whether the client connects to the leaders. If not, the configured server forwards all."""


def servers(urls: str) -> tuple[str, ...]:
    """Parses URLs that are separated by commas."""
    parsed = tuple(url.strip() for url in urls.split(","))
    for url in parsed:
        parts = urlsplit(url)
        if parts.scheme not in ("http", "https") or not parts.hostname:
            raise ValueError(f"server {url!r}: write http://HOST:PORT or https://HOST:PORT")
    return parsed


class Routing:
    """The connections of a client, and what it knows about its cluster."""

    def __init__(self, options: Options) -> None:
        self.feature_level = 0
        """The highest level that the cluster is known to have; see `_level`."""
        self.watchdog = Watchdog(self)
        self._options = options
        self._channels: dict[str, grpc.aio.Channel] = {}
        self._server = 0
        self._away: set[str] = set()
        """Configured servers that have failed, and have not answered a probe since."""
        self._view = View()
        self._streams: set[Stream] = set()
        self._timer: asyncio.TimerHandle | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._greetings: dict[str, asyncio.Task[None]] = {}
        self._learn_by: float | None = None
        self._has_learned = False
        self._news: set[asyncio.Future[None]] = set()
        self._is_lost = False
        """Whether the loss of a connection was logged, and no server has answered since."""
        self._is_detour_told = False
        self._heard_at: float | None = None
        """Time of the last reply on streams that have ended."""

    def reached_level(self, level: int) -> None:
        """Notes the feature level of the cluster, which never falls."""
        self.feature_level = max(self.feature_level, level)

    def is_connected(self) -> bool:
        """Whether a connection is open. If none is, starts to connect to the configured servers."""
        ready = grpc.ChannelConnectivity.READY
        channels = [*self._channels.values(), *(one.route.channel for one in self._streams)]
        if any(channel.get_state() == ready for channel in channels):
            return True
        for url in self._options.servers:
            self._channel(url).get_state(try_to_connect=True)
        return False

    def heard_at(self) -> float | None:
        """Time of the last reply on any stream, on the clock of `time.monotonic`."""
        times = [stream.heard_at for stream in self._streams if stream.has_answered]
        return max([*times, self._heard_at or 0.0]) or None

    def configured(self) -> Route:
        """The route to the configured server in use; while that is away, to any known node."""
        if self._options.servers[self._server] in self._away:
            for name, node in self._view.nodes.items():
                if node.is_ready and name != self._view.configured[0]:
                    return self._direct(name, node)
        return self._to_server(self._server)

    def has_others(self) -> bool:
        """Whether the client knows of more than one broker."""
        return len(self._options.servers) > 1 or self._view.has_several_nodes()

    def others(self, route: Route) -> list[Route]:
        """Routes to the brokers that could stand in for the one on this route."""
        routes = [self._to_server(server) for server in range(len(self._options.servers))]
        routes += [
            self._direct(name, one) for name, one in self._view.nodes.items() if one.is_ready
        ]
        place = self._place(route)
        routes = [one for one in routes if place is None or self._place(one) != place]
        return [one for one in routes if one.url != route.url]

    def has_moved(self, route: Route) -> bool:
        """Whether another node leads than the first one that was known for a route."""
        leader = None if route.shard is None else self._view.leaders.get(route.shard)
        route.leader = route.leader or leader
        return leader not in (None, route.leader)

    async def to(self, address: str, partition: int = 0) -> Route:
        """Chooses the route to the leader of a queue, or of a partition of a topic."""
        if not self._options.direct:
            return self.configured()
        await self._learn()
        if not self._view.has_several_nodes():
            return self.configured()
        shard = self._view.shard(address, partition)
        if shard is None:
            shard = await self._locate(address, partition)
        leader = None if shard is None else self._view.leaders.get(shard)
        node = None if leader is None else await self._reach(leader)
        route = self._direct(leader, node) if leader and node else self.configured()
        route.shard, route.leader = shard, leader
        return route

    async def open(
        self, method: str, frame: Any, reply: Any, about: tuple[str, int] | None = None
    ) -> Stream:
        """Opens a stream to the leader of an address and partition, or to the configured server.

        Its end must be reported with `ended`.
        """
        route = self.configured() if about is None else await self.to(*about)
        stream = Stream(route, method, frame, reply, self.succeeded)
        stream.renew_at = stream.opened_at + seconds_to_renewal(route.token)
        self._streams.add(stream)
        self.watchdog.watch(route, stream.lose)
        if about is not None and route.shard is None:
            # No report about leaders will end this stream.
            stream.on_send = lambda: self.watchdog.watch(route, stream.lose, lambda: True)
        sharing = (one.route.channel is route.channel for one in self._streams)
        if len(self._streams) >= _STREAMS_MAX and sum(sharing) >= _STREAMS_MAX:
            self._disconnect(route)
        now = time.monotonic()
        self._look_by(self._look_at(stream, now), now)
        return stream

    def ended(self, stream: Stream, error: MillraceError | None, *, is_left: bool = False) -> None:
        """Ends a stream. `is_left` means that its server drains, so that the next one is used."""
        stream.cancel()
        self.release(stream)
        if error is None and is_left:
            error = MillraceError("DRAINING", "it is shutting down")
        if error is not None:
            self.failed(stream.route, error, has_answered=stream.has_answered)

    def release(self, stream: Stream) -> None:
        """Stops to watch over a stream, which may still be open."""
        if stream.has_answered:
            self._heard_at = max(self._heard_at or 0.0, stream.heard_at)
        self._streams.discard(stream)
        self.watchdog.forget(stream.route)

    def succeeded(self, route: Route) -> None:
        """Notes that a server has answered."""
        node = self._view.nodes.get(route.node or "")
        if node is not None:
            node.succeeded()
        self._is_lost = False
        self.watchdog.forget(route)
        self._options.listener.tell(True)

    def failed(self, route: Route, error: MillraceError, *, has_answered: bool = False) -> bool:
        """Notes that a call has failed. The next one goes elsewhere if the server may be the cause.

        Returns whether a leader was left, so that the next attempt need not wait.
        """
        if error.reason in _NOT_FOUND:
            self._view.forget_shards()
        if not error.passes() or error.reason in _NO_CHANGE:
            return False
        is_away = error.reason in _AWAY
        node = self._view.nodes.get(route.node or "")
        if route.server is None and (node is None or (has_answered and not is_away)):
            return False
        self._disconnect(route)
        if is_away and error.reason != "DRAINING":
            self._lost(route, error)
        if node is not None and node.is_ready:
            # Several calls may notice the same failure. It counts once.
            node.avoid(time.monotonic())
        elif route.server == self._server:
            self._next_server()
        return route.server is None

    def _lost(self, route: Route, error: MillraceError) -> None:
        if not self._is_lost:
            self._is_lost = True
            log.warning("no connection to %s, trying again: %s", route.url, error.message)
        if self._options.listener.awaits_loss:
            asyncio.get_running_loop().call_later(_LOSS_SECONDS, self._tell_loss)
        urls = self._options.servers
        if self.has_others() and route.url in urls and route.url not in self._away:
            self._away.add(route.url)
            self.spawn(self._await_return(urls.index(route.url)))
            if route.url == urls[self._server]:
                self._next_server()

    def _tell_loss(self) -> None:
        if self._options.listener.awaits_loss and not self.is_connected():
            self._options.listener.tell(False)

    def _next_server(self) -> None:
        """Turns to the next configured server; if possible, to one that is not away."""
        urls = self._options.servers
        turns = [(self._server + step) % len(urls) for step in range(1, len(urls) + 1)]
        self._server = next((one for one in turns if urls[one] not in self._away), turns[0])

    async def _await_return(self, server: int) -> None:
        # If the token cannot be read, the calls of the program report it.
        with contextlib.suppress(MillraceError):
            while not await answers(route := self._to_server(server)):
                self._disconnect(route)
                await asyncio.sleep(_RETURN_SECONDS)
        self._away.discard(self._options.servers[server])

    async def pause(self, route: Route, seconds: float) -> None:
        """Waits before the next attempt. Returns early when another node is known to lead."""
        end = time.monotonic() + seconds
        while (left := end - time.monotonic()) > 0:
            leader = None if route.shard is None else self._view.leaders.get(route.shard)
            if leader not in (None, route.leader):
                return
            await self._hear_news(left)

    async def close(self) -> None:
        """Closes all connections."""
        self._options.listener.close()
        if self._timer is not None:
            self._timer.cancel()
        for channel in self._channels.values():
            await channel.close()

    def _channel(self, url: str) -> grpc.aio.Channel:
        if self._options.tls.refresh():
            # Open streams keep their connections until they end.
            self._channels.clear()
        channel = self._channels.get(url)
        if channel is None:
            channel = self._channels[url] = connect(url, self._options.tls, self._options.proxy)
        return channel

    def _disconnect(self, route: Route) -> None:
        """Opens a new connection for the next calls. Open streams keep the old one until they end.

        A new connection resolves the name again, and a load balancer may choose another node.
        """
        if self._channels.get(route.url) is route.channel:
            del self._channels[route.url]

    def _to_server(self, server: int) -> Route:
        url = self._options.servers[server]
        return Route(url, self._channel(url), self._options.token(), server=server)

    def _direct(self, name: str, node: Node) -> Route:
        """The route to a node that the cluster has reported."""
        scheme = urlsplit(self._options.servers[self._server]).scheme
        url = f"{scheme}://{node.address}"
        recipient = f"{name}@{_escaped(self._view.cluster)}"
        token = self._options.token()
        return Route(url, self._channel(url), token, node=name, recipient=recipient)

    def _place(self, route: Route) -> str | None:
        """The node at the other end of a route, as far as it is known."""
        node, server = self._view.configured
        return node if route.server == server else route.node

    # What the cluster looks like.

    async def _learn(self) -> None:
        """Starts to watch the cluster, and waits briefly for the first report."""
        if self._learn_by is None:
            self._learn_by = time.monotonic() + _LEARN_SECONDS
            self.spawn(self._watch_configured())
            self.spawn(self._watch_other())
        while not self._has_learned and (left := self._learn_by - time.monotonic()) > 0:
            await self._hear_news(left)

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Runs a coroutine in the background, at most until the client is closed."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _watch_configured(self) -> None:
        """Learns of new leaders from the configured server."""
        backoff = Backoff()
        while True:
            pause = 0.0
            try:
                route = self._to_server(self._server)
                try:
                    await self._watch(route, backoff)
                except MillraceError as error:
                    pause = _UNSUPPORTED_SECONDS if error.reason == "UNIMPLEMENTED" else 0.0
                    self.failed(route, error)
            except MillraceError:
                # The token cannot be read. The calls of the program report it.
                pass
            # Calls that wait for the first report use the configured server.
            self._has_learned = True
            self._tell_news()
            await asyncio.sleep(max(pause, backoff.delay()))

    async def _watch_other(self) -> None:
        """Learns of new leaders from another node, in case the configured one stands still."""
        pause, longest = _OTHER_SECONDS
        while True:
            others = self._view.others(time.monotonic())
            if not others:
                await self._hear_news(pause)
                continue
            # A random choice: not all clients should watch the same node.
            name = random.choice(others)
            node = await self._reach(name)
            if node is not None:
                route = self._direct(name, node)
                try:
                    await self._watch(route, Backoff())
                    pause = _OTHER_SECONDS[0]
                except MillraceError as error:
                    self.failed(route, error)
            await asyncio.sleep(pause)
            pause = min(pause * 2, longest)

    async def _watch(self, route: Route, backoff: Backoff) -> None:
        """Takes over the reports of a node until the call ends.

        Also ends when a second node turns out to be the one behind the configured server.
        """
        changed = asyncio.Event()

        def hear(state: Any) -> None:
            backoff.reset()
            self._view.update(state, route.server)
            self.reached_level(state.feature_level)
            self._has_learned = True
            self._tell_news()
            self._look()

        method, reply = "Routing/WatchMetadata", _wire.RoutingState
        stream = Stream(route, method, _wire.RoutingRequest, reply, self.succeeded)
        try:
            await stream.send(_wire.RoutingRequest())
            await stream.finish()
            stream.listen(hear, changed)
            while not stream.has_ended and route.node != self._view.configured[0]:
                changed.clear()
                await changed.wait()
        finally:
            stream.cancel()
        if stream.error is not None:
            raise stream.error

    async def _locate(self, address: str, partition: int) -> int | None:
        """Asks for the shard of a queue or partition."""
        request = _wire.LocateRequest(addresses=[address])
        try:
            answer = await ask(
                self.configured(), "Routing/Locate", request, _wire.LocateResponse, _LEARN_SECONDS
            )
        except MillraceError:
            # The call itself will tell what is wrong.
            return None
        for located in answer.located:
            if not located.HasField("refused"):
                self._view.remember(address, list(located.shards))
        return self._view.shard(address, partition)

    async def _hear_news(self, seconds: float) -> None:
        """Waits for the next report about the cluster, but not longer than this."""
        loop = asyncio.get_running_loop()
        waiting: asyncio.Future[None] = loop.create_future()
        timer = loop.call_later(seconds, _wake, waiting)
        self._news.add(waiting)
        try:
            await waiting
        finally:
            timer.cancel()
            self._news.discard(waiting)

    def _tell_news(self) -> None:
        for waiting in self._news:
            _wake(waiting)

    # Connections to the nodes.

    async def _reach(self, name: str) -> Node | None:
        """Returns the node if calls can go there directly. Waits briefly for the first connection.

        None if it is the node behind the configured server.
        """
        node = self._view.nodes.get(name)
        if node is None or self._view.configured == (name, self._server):
            return None
        if not node.is_ready and time.monotonic() >= node.avoided_until:
            greeting = self._greet(name, node)
            # If the addresses of the nodes are not for this network, no call waits for them.
            if not any(one.is_foreign for one in self._view.nodes.values()):
                await asyncio.wait([greeting], timeout=_CONNECT_SECONDS)
        return node if node.is_ready else None

    def _greet(self, name: str, node: Node) -> asyncio.Task[None]:
        """Starts to connect to a node, unless this goes on already."""
        greeting = self._greetings.get(name)
        if greeting is None:
            greeting = self._greetings[name] = self.spawn(self._connect(name, node))
            greeting.add_done_callback(lambda _: self._greetings.pop(name))
        return greeting

    async def _connect(self, name: str, node: Node) -> None:
        """Connects to a node and asks who it is, as a proxy may have its address."""
        route = None
        try:
            route = self._direct(name, node)
            request, reply = _wire.RoutingRequest(), _wire.RoutingState
            state = await ask(route, "Routing/Metadata", request, reply, _GREET_SECONDS)
            if state.node_id != name:
                raise MillraceError("NOT_LEADER", "another node answers there")
            node.greeted()
        except MillraceError as error:
            if route is not None:
                self._disconnect(route)
            self._unreachable(node, error)
        self._look()

    def _unreachable(self, node: Node, error: MillraceError) -> None:
        """Avoids a node. If it has never answered, logs once that its address may be wrong."""
        node.avoid(time.monotonic())
        if node.failures is None:
            return
        node.failures += 1
        # A single failure may be that of a node that has just stopped.
        if node.failures > 1 and not self._is_detour_told:
            self._is_detour_told = True
            log.warning(
                "%s cannot be reached from here (%s), so %s forwards what it leads",
                node.address,
                error.message,
                self._options.servers[self._server],
            )

    # Open streams.

    def _look(self) -> None:
        """Replaces streams that should be elsewhere, and ends those whose server stands still."""
        now = time.monotonic()
        again = min((self._look_at(stream, now) for stream in tuple(self._streams)), default=now)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._look_by(again, now)

    def _look_by(self, again: float, now: float) -> None:
        """Looks at all streams at this time, unless that happens earlier."""
        loop = asyncio.get_running_loop()
        moment = loop.time() + again - now
        if now < again and moment < (math.inf if self._timer is None else self._timer.when()):
            if self._timer is not None:
                self._timer.cancel()
            self._timer = loop.call_at(moment, self._look)

    def _look_at(self, stream: Stream, now: float) -> float:
        """Looks at one stream. Returns when to look again."""
        if now >= stream.renew_at:
            stream.renew_at = now + seconds_to_renewal(stream.route.token)
            if self._has_new_token(stream):
                stream.outdate()
        route = stream.route
        leader = None if route.shard is None else self._view.leaders.get(route.shard)
        if leader is None:
            return stream.renew_at
        again = stream.renew_at
        if route.leader is None:
            route.leader = leader
        if leader != route.leader:
            stream.moved_at = stream.moved_at or now
            silent_at = max(stream.moved_at, stream.heard_at) + SILENT_SECONDS
            if now >= silent_at:
                self._streams.discard(stream)
                stream.lose()
                return math.inf
            again = min(again, silent_at)
        if leader != self._place(route) and not stream.is_outdated:
            again = min(again, self._shorten(stream, leader, now))
        return again

    def _shorten(self, stream: Stream, leader: str, now: float) -> float:
        """Replaces a stream that takes a detour, once its leader can be reached."""
        node = self._view.nodes.get(leader)
        if node is None:
            return math.inf
        if not node.is_ready and self._view.configured != (leader, self._server):
            if now >= node.avoided_until:
                # Looks again when it has an answer.
                self._greet(leader, node)
                return math.inf
            return node.avoided_until
        if now >= stream.opened_at + _DETOUR_SECONDS_MIN:
            stream.outdate()
        return stream.opened_at + _DETOUR_SECONDS_MIN if not stream.is_outdated else math.inf

    def _has_new_token(self, stream: Stream) -> bool:
        try:
            return self._options.token() != stream.route.token
        except MillraceError:
            return False


def _wake(waiting: asyncio.Future[None]) -> None:
    if not waiting.done():
        waiting.set_result(None)


_ESCAPES = {char: f"\\{char}" for char in "'\"\\"} | {"\t": "\\t", "\r": "\\r", "\n": "\\n"}


def _escaped(name: str) -> str:
    """Writes the id of a cluster as a header needs it: in printable ASCII."""
    return "".join(
        _ESCAPES.get(char) or (char if " " <= char <= "~" else f"\\u{{{ord(char):x}}}")
        for char in name
    )
