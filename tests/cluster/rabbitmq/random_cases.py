"""Sends one random sequence of methods to two brokers, and compares their replies, the codes with
which they close channels, and at the end the messages of all queues.

The sequence avoids what depends on timing: it has no TTL, and reads with `basic.get`. It also
avoids two known differences: no message returns to a queue that drops its head when it is full,
and no queue is deleted with `if-empty` while the channel holds messages.
"""

import functools
import os
import random
from collections.abc import Callable
from typing import Any

from cases import CONTROL, TESTED, connect, run, until
from pika import BasicProperties
from pika.exceptions import ChannelClosedByBroker, NackError, UnroutableError

STEPS = 250
KEYS = ["", "a", "b", "a.b", "a.b.c", "b.a", "a..b"]
PATTERNS = [*KEYS, "#", "*", "a.*", "*.b", "a.#", "#.c", "*.*.*", "a*"]
TYPES = ["direct", "fanout", "topic", "headers"]


class Side:
    """One broker, with the tags of the deliveries that its channel has not settled."""

    def __init__(self, host: str) -> None:
        self.channel = connect(host)
        self.connection = self.channel.connection
        self.held: list[int] = []

    def reopen(self) -> None:
        if self.channel.is_open:
            self.channel.close()
        self.channel, self.held = self.connection.channel(), []
        self.channel.confirm_delivery()

    def do(self, method: str, arguments: dict[str, Any]) -> object:
        try:
            if hasattr(self, method):
                return getattr(self, method)(**arguments)
            reply = getattr(self.channel, method)(**arguments).method
            return reply.NAME, getattr(reply, "message_count", None)
        except ChannelClosedByBroker as error:
            self.reopen()
            return "closed", error.reply_code, error.reply_text.split(" - ")[0]

    def publish(self, properties: dict[str, Any], **arguments: Any) -> object:
        try:
            self.channel.basic_publish(properties=BasicProperties(**properties), **arguments)
        except NackError:
            return "nack"
        except UnroutableError as error:
            return "returned", [it.method.reply_code for it in error.messages]
        return "ack"

    def get(self, queue: str, auto_ack: bool) -> object:
        method, properties, body = self.channel.basic_get(queue, auto_ack)
        if not method:
            return None
        if not auto_ack:
            self.held.append(method.delivery_tag)
        return method.delivery_tag, method.message_count, shown(method, properties, body)

    def settle(self, how: str, index: int, **options: bool) -> object:
        """Without a delivery to settle, this names a tag that does not exist."""
        tag = self.held[index % len(self.held)] if self.held else 9999
        getattr(self.channel, how)(tag, **options)
        self.held = [
            it for it in self.held if it > tag or (it < tag and not options.get("multiple"))
        ]
        return self.channel.basic_qos(prefetch_count=0)

    def counts(self, queues: list[str]) -> list[object]:
        """Asks on a channel of its own, since a missing queue closes that."""
        found: list[object] = []
        for queue in queues:
            try:
                with self.connection.channel() as channel:
                    found.append(channel.queue_declare(queue, passive=True).method.message_count)
            except ChannelClosedByBroker as error:
                found.append(("closed", error.reply_code))
        return found


def shown(method: Any, properties: Any, body: bytes) -> object:
    fields = {name: value for name, value in vars(properties).items() if value is not None}
    for death in fields.get("headers", {}).get("x-death", []):
        del death["time"]
    return body, method.exchange, method.routing_key, method.redelivered, fields


class Sequence:
    """Chooses the steps. Most declarations of a name are equal, so that they succeed."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.queues = [f"s{seed}.q{number}" for number in range(4)]
        self.exchanges = [f"s{seed}.x{number}" for number in range(4)]
        # The only target of dead letters.
        self.grave = f"s{seed}.dead"
        self.dropping = self.queues[0]
        self.usual = {name: self.queue_settings(name) for name in self.queues}
        self.usual |= {name: self.exchange_settings() for name in self.exchanges}
        self.published = 0

    def chance(self, share: float) -> bool:
        return self.random.random() < share

    def queue_settings(self, name: str) -> dict[str, Any]:
        dead: dict[str, object] = {
            "x-dead-letter-exchange": "",
            "x-dead-letter-routing-key": self.grave,
        }
        choices: list[dict[str, object]] = [
            {},
            {},
            dead,
            {"x-max-priority": 3},
            {"x-max-length": 3, "x-overflow": "reject-publish"},
        ]
        if name == self.dropping:
            choices = [{"x-max-length": 3}, dead | {"x-max-length": 3}]
        return {"durable": self.chance(0.9), "arguments": self.random.choice(choices)}

    def exchange_settings(self) -> dict[str, Any]:
        alternate = {"alternate-exchange": self.random.choice(self.exchanges)}
        return {
            "exchange_type": self.random.choice(TYPES),
            "durable": self.chance(0.8),
            "auto_delete": self.chance(0.15),
            "internal": self.chance(0.1),
            "arguments": alternate if self.chance(0.25) else {},
        }

    def headers(self) -> dict[str, object]:
        values: list[object] = ["1", 1, "b", True]
        return {key: self.random.choice(values) for key in ("h", "i", "x-j") if self.chance(0.4)}

    def binding(self) -> dict[str, object]:
        matches = ["all", "any", "all-with-x", "any-with-x"]
        arguments = self.headers() | {"x-match": self.random.choice(matches)}
        key = self.random.choice(PATTERNS if self.chance(0.6) else ["#", "a"])
        return {"routing_key": key, "arguments": arguments if self.chance(0.3) else {}}

    def message(self, exchange: str, key: str) -> dict[str, object]:
        self.published += 1
        headers = self.headers()
        if self.chance(0.1):
            copied = KEYS if exchange else self.queues
            headers[self.random.choice(["CC", "BCC"])] = [self.random.choice(copied)]
        properties = {"headers": headers or None, "priority": self.random.choice([None, 0, 2, 9])}
        content = {"body": str(self.published), "properties": properties}
        return {"exchange": exchange, "routing_key": key, "mandatory": self.chance(0.5)} | content

    def step(self) -> tuple[str, dict[str, Any]]:
        pick, chance = self.random.choice, self.chance
        queue, exchange, other = pick(self.queues), pick(self.exchanges), pick(self.exchanges)
        of_queue, of_exchange = {"queue": queue}, {"exchange": exchange}
        pair, held = {"source": exchange, "destination": other}, {"index": pick(range(8))}
        choices: list[tuple[int, str, Callable[[], dict[str, Any]]]] = [
            (8, "queue_declare", lambda: of_queue | self.usual[queue]),
            (1, "queue_declare", lambda: of_queue | self.queue_settings(queue)),
            (2, "queue_declare", lambda: of_queue | {"passive": True}),
            (7, "exchange_declare", lambda: of_exchange | self.usual[exchange]),
            (1, "exchange_declare", lambda: of_exchange | self.exchange_settings()),
            (1, "exchange_declare", lambda: of_exchange | {"passive": True}),
            (10, "queue_bind", lambda: of_queue | of_exchange | self.binding()),
            (3, "queue_unbind", lambda: of_queue | of_exchange | self.binding()),
            (3, "exchange_bind", lambda: pair | self.binding()),
            (1, "exchange_unbind", lambda: pair | self.binding()),
            (20, "publish", lambda: self.message(exchange, pick(KEYS))),
            (12, "publish", lambda: self.message("", queue)),
            (20, "get", lambda: of_queue | {"auto_ack": chance(0.2) or queue == self.dropping}),
            (3, "settle", lambda: held | {"how": "basic_ack", "multiple": chance(0.3)}),
            (3, "settle", lambda: held | {"how": "basic_nack", "requeue": chance(0.5)}),
            (3, "settle", lambda: held | {"how": "basic_reject", "requeue": chance(0.5)}),
            (1, "reopen", dict),
            (1, "queue_purge", lambda: of_queue),
            (1, "queue_delete", lambda: of_queue | {"if_empty": chance(0.5)}),
            (1, "exchange_delete", lambda: of_exchange | {"if_unused": chance(0.5)}),
        ]
        _, method, arguments = self.random.choices(choices, [it[0] for it in choices])[0]
        return method, arguments()


def compare(seed: int) -> None:
    sequence, sides = Sequence(seed), [Side(TESTED), Side(CONTROL)]
    queues, trace = [*sequence.queues, sequence.grave], list[str]()

    def both(method: str, arguments: dict[str, Any]) -> object:
        tested, control = (side.do(method, arguments) for side in sides)
        trace.append(f"{method} {arguments} -> {control}")
        assert tested == control, f"tested: {tested}"
        return control

    def come_to_rest() -> None:
        """Dead letters and the messages of a closed channel arrive after the reply."""
        counts: list[object] = []

        def are_equal() -> bool:
            counts[:] = [side.counts(queues) for side in sides]
            return counts[0] == counts[1]

        try:
            until("equal counts", are_equal, seconds=10)
        finally:
            trace[-1] += f" {counts[0]}" if counts[0] == counts[1] else f" BUT {counts}"

    try:
        both("queue_declare", {"queue": sequence.grave, "durable": True})
        for name, settings in sequence.usual.items():
            kind = "queue" if name in queues else "exchange"
            both(f"{kind}_declare", {kind: name} | settings)
        for _ in range(STEPS):
            method, arguments = sequence.step()
            had_messages = bool(sides[1].held)
            if had_messages:
                arguments.pop("if_empty", None)
            both(method, arguments)
            if had_messages and (method == "settle" or not sides[1].held):
                come_to_rest()
        both("reopen", {})
        come_to_rest()
        for queue in sequence.queues:
            while isinstance(got := both("get", {"queue": queue, "auto_ack": True}), tuple):
                if got[0] == "closed":
                    break
        letters = [dead_letters(side, sequence.grave) for side in sides]
        assert letters[0] == letters[1], [
            it for it in zip(*letters, strict=False) if it[0] != it[1]
        ]
    except AssertionError:
        print("\n".join(trace))
        raise
    finally:
        for side in sides:
            side.connection.close()


def dead_letters(side: Side, queue: str) -> list[object]:
    """Letters of different queues come in any order."""
    letters = []
    while (got := side.channel.basic_get(queue, True))[0]:
        letters.append((got[2], got[1].headers["x-first-death-queue"], shown(*got)))
    return [letter[2] for letter in sorted(letters, key=lambda it: it[:2])]


if __name__ == "__main__":
    first, end = map(int, os.environ.get("RANDOM_SEEDS", "0..20").split(".."))
    run({f"seed-{seed}": functools.partial(compare, seed) for seed in range(first, end)})
