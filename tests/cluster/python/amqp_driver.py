"""The driver of the test kit's scenarios for pika: python3 amqp_driver.py PORT [TOKEN_FILE]

Commands and answers are described in tests/kit/src/fronts/subprocess.rs. As pika's users do, the
driver connects again after a loss, and repeats the publishes that were not confirmed.
"""

import json
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pika
from pika.exceptions import (
    AMQPConnectionError,
    ChannelClosedByBroker,
    NackError,
    ProbableAuthenticationError,
)

Json = dict[str, Any]

PASSWORD = Path(sys.argv[2]).read_text() if sys.argv[2:] else "guest"
PREFETCH = 10


class RefusedError(Exception):
    """The name of the refusal."""


def name(queue: Json) -> str:
    return str(queue["name"] + ("--dead" if queue["kind"] == "dead" else ""))


class Client:
    def __init__(self) -> None:
        self.channel: Any = None
        # Delivery tags begin anew with each channel, so receipts have its number.
        self.number = 0
        self.inbox: list[Json] | None = None

    def call[T](self, queue: Json, action: Callable[[], T]) -> T:
        """Repeats an action until a connection has lasted for it."""
        while True:
            try:
                if not (self.channel and self.channel.is_open):
                    self.connect(queue["namespace"])
                return action()
            except ChannelClosedByBroker as error:
                raise RefusedError(error.reply_text.split(" - ")[0]) from error
            except AMQPConnectionError as error:
                print(repr(error), file=sys.stderr)
                if isinstance(error, ProbableAuthenticationError) and "(403)" in str(error):
                    raise RefusedError("LOGIN_REFUSED") from error
                self.channel = None
                time.sleep(0.05)

    def connect(self, namespace: str) -> None:
        credentials = pika.PlainCredentials("guest", PASSWORD)
        parameters = pika.ConnectionParameters(
            "127.0.0.1", int(sys.argv[1]), namespace, credentials, stack_timeout=60
        )
        self.number, self.inbox = self.number + 1, None
        self.channel = pika.BlockingConnection(parameters).channel()
        self.channel.confirm_delivery()
        self.channel.basic_qos(prefetch_count=PREFETCH)

    def publish(self, queue: Json, message: Json) -> Json:
        headers = {"x-key": message["key"], "x-dedup-id": str(message["number"])}
        publish = ("", name(queue), message["body"], pika.BasicProperties(headers=headers), True)
        try:
            self.call(queue, lambda: self.channel.basic_publish(*publish))
        except NackError:
            return {"outcome": "refused", "refusal": "NACK"}
        except RefusedError as error:
            return {"outcome": "refused", "refusal": str(error)}
        return {"outcome": "acknowledged"}

    def take(self, queue: Json, most: int) -> list[Json]:
        if self.inbox is None:
            self.inbox = []
            self.channel.basic_consume(name(queue), self.receive)
        self.channel.connection.process_data_events(0 if self.inbox else 1)
        taken, self.inbox = self.inbox[:most], self.inbox[most:]
        return taken

    def receive(self, _channel: Any, method: Any, properties: Any, body: bytes) -> None:
        assert self.inbox is not None
        receipt = f"{self.number} {method.delivery_tag}"
        failures = (properties.headers or {}).get("x-delivery-count", 0)
        self.inbox.append({"receipt": receipt, "body": body.decode(), "failures": failures})

    def settle(self, receipts: list[str], method: str) -> list[str]:
        """Acks have no reply, but the reply to a later method shows that they are stored."""
        tags = [[int(part) for part in receipt.split(" ")] for receipt in receipts]
        outcome = "unknown"
        try:
            if self.channel and tags:
                for tag in (tag for number, tag in tags if number == self.number):
                    getattr(self.channel, method)(tag)
                self.channel.basic_qos(prefetch_count=PREFETCH)
                outcome = "acknowledged"
        except AMQPConnectionError as error:
            print(repr(error), file=sys.stderr)
            self.channel = None
        return [outcome if number == self.number else "refused" for number, _ in tags]

    def backlog(self, queue: Json) -> int:
        return int(self.channel.queue_declare(name(queue), passive=True).method.message_count)

    def unless_refused(self, queue: Json, action: Callable[[], object]) -> Json:
        try:
            return {"Ok": self.call(queue, action)}
        except RefusedError as error:
            return {"Err": str(error)}

    def answer(self, command: Json) -> object:
        queue = command.get("queue", {})
        match command["command"]:
            case "publish":
                return [self.publish(queue, message) for message in command["messages"]]
            case "take":
                return self.unless_refused(queue, lambda: self.take(queue, command["max"]))
            case "accept":
                return self.settle(command["receipts"], "basic_ack")
            case "fail":
                return self.settle(command["receipts"], "basic_nack")
            case "backlog":
                return self.unless_refused(queue, lambda: self.backlog(queue))
        raise ValueError(f"unknown command: {command}")


if __name__ == "__main__":
    client = Client()
    for line in sys.stdin:
        print(json.dumps(client.answer(json.loads(line))), flush=True)
