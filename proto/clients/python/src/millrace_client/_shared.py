"""The common parts of the clients for asyncio and for blocking programs."""

from __future__ import annotations

import atexit
import concurrent.futures
import logging
import os
import socket
import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from . import _address, _arguments, _cancel, _deadline, _group, _routing
from ._consumer import Session
from ._core import Core
from ._demand import Demand
from ._health import Health, observe
from ._listener import Listener
from ._member import Launch, Member
from ._proxy import ForwardProxy
from ._publisher import Publisher as Publishing
from ._reader import Position, Reading
from ._refusals import Refusals
from ._requests import Requests
from ._schedule import Plan, Schedule
from ._tls import File, Tls
from ._token import token_source
from .errors import MillraceError, PublishError
from .message import Answer, Fields, Payload, Receipt, encode

if TYPE_CHECKING:
    from opentelemetry.trace import Tracer

log = logging.getLogger("millrace_client")

_EXIT_SECONDS = 5.0
"""Time that a program without `close` has at its end to send what it has published or settled."""


class Base:
    """The settings and the thread of a client."""

    def __init__(
        self,
        server: str | None = None,
        *,
        namespace: str | None = None,
        tls_authorities: str | os.PathLike[str] | bytes | None = None,
        tls_identity: tuple[File, File] | None = None,
        timeout: float = 60.0,
        direct: bool = True,
        tracer: Tracer | None = None,
        token: str | Callable[[], str] | None = None,
        token_file: str | os.PathLike[str] | None = None,
        on_connection: Callable[[bool], object] | None = None,
    ) -> None:
        """Creates a client, which connects when it is first used.

        `server` is `http://HOST:PORT`, or `https://HOST:PORT` with TLS; several servers are
        separated by commas. The default is `MILLRACE_SERVER`, or `http://127.0.0.1:7070`.
        `namespace` is used for addresses without one; the default is `MILLRACE_NAMESPACE`, or
        `default`. `tls_authorities` is a PEM file, or its content, with trusted certificate
        authorities; the default are those of this machine. `tls_identity` names two PEM files, a
        certificate and its key, by which the client proves who it is. Files are read again when
        they change. `timeout` is the time in seconds for which a publish or call is retried while
        no server accepts it.

        The client logs in with `token`, or with the content of `token_file`; by default with the
        file in `MILLRACE_TOKEN_FILE`, or the pod's token. A function as `token` is asked for each
        call on the client's thread, and must not block.

        `on_connection` is called with True when a broker answers, and with False when none has been
        connected for a second. It runs in a thread of its own, once for each change.

        The client connects to the broker that leads a queue or partition. If that cannot be
        reached, or without `direct`, the given server forwards the calls.

        With a `tracer` of OpenTelemetry, each publish and each call of a handler is a span, and
        messages carry the trace from the one to the other.
        """
        url = server or os.environ.get("MILLRACE_SERVER") or "http://127.0.0.1:7070"
        self._namespace = namespace or os.environ.get("MILLRACE_NAMESPACE") or "default"
        self._timeout = timeout = _arguments.seconds("timeout", timeout) or 0.0
        servers = _routing.servers(url)
        if tls_identity is not None and not all(one.startswith("https:") for one in servers):
            raise ValueError("tls_identity needs a server with https://")
        tls = Tls(tls_authorities, tls_identity)
        tracing = None
        if tracer is not None:
            from ._tracing import Tracing  # noqa: PLC0415 (OpenTelemetry is optional)

            tracing = Tracing(tracer)
        tokens, listener = token_source(token, token_file), Listener(on_connection)
        options = _routing.Options(servers, tls, ForwardProxy(), tokens, listener, timeout, direct)
        self._core = Core(options, tracing)
        self._publishing: dict[str, Publishing] = {}
        self._sessions: set[Session] = set()
        self._requests = Requests(self._core)
        self._publishers: weakref.WeakSet[Publishing] = weakref.WeakSet()
        """Those of `publisher`. One with unanswered messages exists until they are answered."""
        _open_clients.add(self)

    def health(self) -> Health:
        """Returns the state of the client, for readiness probes and metrics. Any thread may ask.

        Does not wait for a broker. A client without a connection starts to open one.
        """
        if self._core.is_closed:
            return Health(connected=False, silence=None, in_hand=0, oldest=0.0)
        return self._core.submit(observe(self._core.routing, self._sessions.copy())).result()

    def _publisher_of(self, address: str) -> Publishing:
        """Returns the publisher that all single messages to an address share."""
        whole = _address.complete(address, self._namespace)
        known = self._publishing.get(whole)
        if known is None:
            known = self._publishing[whole] = Publishing(self._core, whole, self._timeout)
        return known

    def _new_publisher(self, address: str, partition: int | None) -> Publishing:
        _arguments.count("partition", partition, least=0)
        kinds = ("queue", "topic") if partition is None else ("topic",)
        whole = _address.complete(address, self._namespace, kinds=kinds)
        publishing = Publishing(self._core, whole, self._timeout, partition)
        publishing.refusals = Refusals()
        self._publishers.add(publishing)
        return publishing

    def _consuming(
        self,
        address: str,
        name: str | None,
        limit: int | None,
        prefetch: int | None,
        selector: str | None,
    ) -> Session:
        _arguments.count("prefetch", prefetch, least=0)
        return self._session(address, name, limit, Demand(prefetch), selector)

    def _schedule(
        self, address: str, plan: Plan, name: str | None, prefetch: int | None, selector: str | None
    ) -> Schedule:
        _arguments.count("prefetch", prefetch, least=0)
        demand = Demand(prefetch, plan.concurrency)
        demand.allowed = plan.concurrency * plan.size
        return Schedule(self._session(address, name, None, demand, selector), plan)

    def _session(
        self,
        address: str,
        name: str | None,
        limit: int | None,
        demand: Demand,
        selector: str | None,
    ) -> Session:
        whole = _address.complete(address, self._namespace, kinds=("queue",))
        _arguments.count("limit", limit, least=0)
        for argument, text in (("name", name), ("selector", selector)):
            if not isinstance(text, (str, type(None))):
                raise _arguments.wrong(argument, text, "text")
        session = Session(
            self._core,
            whole,
            name=name or f"{socket.gethostname()}/{os.getpid()}",
            limit=limit,
            demand=demand,
            selector=selector or "",
        )
        self._sessions.difference_update(
            [known for known in self._sessions.copy() if known.mailbox.has_ended]
        )
        self._sessions.add(session)
        session.start()
        return session

    def _reading(
        self, address: str, start: Position, partition: int | None, follow: bool
    ) -> Reading:
        whole = _address.complete(address, self._namespace, kinds=("topic",))
        _arguments.count("partition", partition, least=0)
        reading = Reading(self._core, whole, start, partition, follow)
        reading.start()
        return reading

    def _member(
        self, address: str, group: str, launch: Launch, options: _group.GroupOptions
    ) -> Member:
        whole = _address.complete(address, self._namespace, kinds=("topic",))
        return Member(self._core, _group.settings(whole, group, options), launch)

    def _asking(
        self, address: str, payload: Payload | None, timeout: float, fields: Fields
    ) -> concurrent.futures.Future[Answer]:
        """Sends a request. The future has its answer."""
        if timeout <= 0:
            raise ValueError(f"timeout {timeout}: more than 0")
        publisher = self._publisher_of(address)
        message = encode(payload, **fields)
        _deadline.write(message, timeout)
        return self._core.submit(self._requests.ask(publisher, message, timeout))

    def _cancelling(self, address: str, receipt: Receipt | int) -> concurrent.futures.Future[bool]:
        request = _cancel.request(address, self._namespace, receipt)
        return self._core.submit(_cancel.cancel(self._core, request))

    def _closing(self) -> list[Any]:
        """Ends publishers and sessions. Their results must be awaited before the thread ends."""
        _open_clients.discard(self)
        if self._core.is_idle():
            return []
        closing = [publishing.flush() for publishing in self._publishing.values()]
        for publishing in tuple(self._publishers):
            flushing = publishing.flush()
            flushing.add_done_callback(_report)
            closing.append(flushing)
        return [*closing, *(session.close() for session in self._sessions.copy())]


def _report(flushing: concurrent.futures.Future[None]) -> None:
    """Logs the refusals that no `flush` of the program has reported."""
    error = flushing.exception()
    if isinstance(error, PublishError):
        log.error("%d messages of a publisher were refused: %s", error.count, error)


_open_clients: set[Base] = set()


@atexit.register
def _close_all() -> None:
    """Closes the clients that the program has not closed, so that no message is lost."""
    for client in tuple(_open_clients):
        try:
            _, late = concurrent.futures.wait(client._closing(), timeout=_EXIT_SECONDS)
            client._core.close()
        except MillraceError:
            # The program was forked, or another thread has closed the client.
            continue
        if late:
            log.error("the program ended before all messages were sent; it should close its client")
