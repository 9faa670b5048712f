"""Proton's protocol engine on a plain socket, so that a test decides when it reads and writes."""

import select
import socket
import time
import uuid
from collections.abc import Callable
from typing import Any

from proton import Connection, Endpoint, Message, Transport

PATIENCE_SECONDS = 170


class ClosedError(Exception):
    """The connection has ended. Has the name of the condition, and its description."""


class DetachedError(Exception):
    """The broker has refused or closed a link. Has the same."""


def told(condition: Any) -> tuple[str, str]:
    return (str(condition.name), condition.description) if condition else ("", "")


class Peer:
    """A connection with one session. Nothing is sent before the first wait."""

    def __init__(
        self, port: int, namespace: str = "default", password: str = "guest", user: str = "guest"
    ) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.connection, self.transport = Connection(), Transport()
        self.connection.container = str(uuid.uuid4())
        self.connection.hostname = f"vhost:{namespace}"
        self.connection.user, self.connection.password = user, password
        self.transport.sasl().allow_insecure_mechs = True
        self.transport.sasl().allowed_mechs("PLAIN")
        self.transport.bind(self.connection)
        self.session = self.connection.session()
        self.session.open()

    def poll(self, holds: Callable[[], object], seconds: float) -> bool:
        """Exchanges frames until a condition holds. False if the time is over first."""
        until = time.monotonic() + seconds
        if self.connection.state & Endpoint.LOCAL_UNINIT:
            self.connection.open()
        while True:
            while (count := self.transport.pending()) > 0:
                self.transport.pop(self.socket.send(self.transport.peek(count)))
            if holds():
                return True
            if self.connection.state & Endpoint.REMOTE_CLOSED or self.transport.capacity() < 0:
                condition = self.connection.remote_condition or self.transport.condition
                raise ClosedError(*told(condition))
            if time.monotonic() > until:
                return False
            if select.select([self.socket], [], [], 0.05)[0]:
                if data := self.socket.recv(self.transport.capacity()):
                    self.transport.push(data)
                else:
                    self.transport.close_tail()
            self.transport.tick(time.monotonic())

    def wait(self, holds: Callable[[], object], link: Any = None) -> None:
        def is_over() -> object:
            return holds() or (link and link.state & Endpoint.REMOTE_CLOSED)

        assert self.poll(is_over, PATIENCE_SECONDS), "the broker does not answer"
        if not holds():
            link.close()
            raise DetachedError(*told(link.remote_condition))

    def attach(self, link: Any) -> Any:
        link.open()
        terminus = link.remote_target if link.is_sender else link.remote_source
        self.wait(lambda: terminus.type != terminus.UNSPECIFIED, link)
        return link

    def sender(self, address: str | None, name: str = "") -> Any:
        link = self.session.sender(name or str(uuid.uuid4()))
        link.target.address = address
        return link

    def receiver(self, address: str | None, name: str = "") -> Any:
        link = self.session.receiver(name or str(uuid.uuid4()))
        link.source.address = address
        link.partial = b""
        return link

    def send(self, link: Any, message: Message) -> Any:
        """Returns the delivery once it has its outcome."""
        delivery = link.send(message)
        self.wait(lambda: delivery.settled, link)
        return delivery

    def receive(self, link: Any) -> tuple[Any, Message]:
        self.wait(lambda: has_message(link), link)
        delivery, message = link.current, Message()
        message.decode(link.partial)
        link.partial = b""
        link.advance()
        return delivery, message

    def close(self, endpoint: Any) -> None:
        endpoint.close()
        self.wait(lambda: endpoint.state & Endpoint.REMOTE_CLOSED)


def has_message(link: Any) -> bool:
    """Reads what has arrived of the next message, which opens the session's window."""
    if link.current and link.current.pending:
        link.partial += link.recv(link.current.pending)
    return bool(link.current and not link.current.partial)
