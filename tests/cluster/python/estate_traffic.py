"""Keeps every kind of the estate in use, with a sender, a reader and a ledger of their messages."""

import math
import random
import re
import time
import uuid
from bisect import bisect
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import pairwise
from threading import Event, Lock, Thread
from typing import Any

import estate_kinds as kinds
from confluent_kafka import Producer
from estate_clients import Clients
from estate_fixture import Estate, Row

# Longer than a fault and the recovery from it, so that retention takes no unread message.
RETENTION_SECONDS = 300
PATIENCE_SECONDS = 10
# A client moves to a random broker after this many calls, or after an error.
CALLS_AT_BROKER = 30
PADDING = "." + "x" * 4000
# These kinds keep their order through redeliveries, as Kafka's topics do.
ORDERED = {"ordered", "deduplication"}
# These kinds pass a queue with room for one message, so a reader may get only one in each call.
NARROW = {"outbox", "deleted", "binding"}
# For each message of these kinds, one reaches no queue. A crash loses the last second's count.
UNQUEUED = {"exchange": "unroutable", "sns": "no_listener", "retained": "broadcast"}
UNCOUNTED_PER_CRASH = 3


@dataclass
class Period:
    """A fault or a call, on the monotonic clock."""

    start: float = field(default_factory=time.monotonic)
    end: float = math.inf
    has_failed: bool = False

    def meets(self, faults: list[Period]) -> bool:
        """An ack may be under way just before a fault, and leaders move back after it."""
        return any(it.start - 2 < self.end and self.start < it.end + 10 for it in faults)


@dataclass(frozen=True)
class Application(Clients):
    """Keeps its Kafka producer, since a shard remembers each producer for a day."""

    producers: list[Producer] = field(default_factory=list)

    def kafka(self, more: dict[str, Any]) -> dict[str, Any]:
        """A member that leaves while its coordinator moves blocks the group for its session."""
        return super().kafka(more | ({"session.timeout.ms": 10_000} if "group.id" in more else {}))

    def producer(self, transactional_id: str = "") -> Producer:
        if transactional_id:
            return super().producer(transactional_id)
        if not self.producers:
            self.producers.append(super().producer())
        return self.producers[0]


class DeadLetters(kinds.DeadLetters):
    """The reader rejects, so that a sender that fails halfway leaves no message behind."""

    letters = "dead-letters/dead"

    def send(self, at: Clients, body: str) -> None:
        at.run(f"publish queue/{self.name}", body)

    def take(self, at: Clients) -> list[str]:
        at.run(f"consume queue/{self.name} --wait 500ms --reject")
        return at.consume(self.letters)


class Deleted(DeadLetters):
    """The queue stays, since its deletion could take a confirmed message with it."""

    name, letters = "deleted", "deleted.full"

    def declare(self, at: Clients) -> None:
        kinds.Deleted().declare(at)
        at.run("declare queue/deleted --set deadLetter.queueRef.name=deleted.full")


class Outbox(kinds.Outbox):
    def send(self, at: Clients, body: str) -> None:
        at.publish("", self.name, body)

    def take(self, at: Clients) -> list[str]:
        at.drain(self.name, rejects=True)
        return super().take(at)


class Compacted(kinds.Compacted):
    def take(self, at: Clients) -> list[str]:
        """Leaves out the values of a sender that is halfway."""
        return [it for it in super().take(at) if it not in ("older", "deleted")]


class Retained(kinds.Retained):
    def send(self, at: Clients, body: str) -> None:
        with at.device() as device:
            device.publish(f"retained/{body}", body, retain=True, seconds=RETENTION_SECONDS)


LASTING = kinds.KINDS | {it.name: it for it in [DeadLetters, Deleted, Outbox, Compacted, Retained]}


class Client(Thread):
    """Repeats a call, with random pauses of this mean, until it is told to end."""

    def __init__(
        self, estate: Estate, call: Callable[[Clients], None], pause: float, seed: str
    ) -> None:
        super().__init__(daemon=True)
        self.estate, self.call, self.pause = estate, call, pause
        self.random, self.ending = random.Random(seed), Event()
        self.errors: list[tuple[Period, str]] = []
        # The start of the latest call that has succeeded.
        self.succeeded = 0.0

    def run(self) -> None:
        while not self.ending.is_set():
            node = self.random.choice(self.estate.clusters[0].nodes)
            at = Application(node, self.estate.folder, patience=PATIENCE_SECONDS, attempts=1)
            for _ in range(CALLS_AT_BROKER):
                if self.ending.wait(self.pause * self.random.uniform(0.3, 1.7)):
                    return
                period = Period()
                try:
                    self.call(at)
                except Exception as error:
                    period.end = time.monotonic()
                    self.errors.append((period, f"{type(error).__name__}: {error}"[:200]))
                    break
                self.succeeded = period.start


def visit(at: Clients) -> None:
    """Creates state under a new name and removes it again, without any message."""
    name = f"visit-{uuid.uuid4().hex}"
    with at.channel() as channel:
        channel.queue_declare(name, exclusive=True)
        channel.queue_bind(name, "amq.direct", name)
        channel.basic_consume(name, print)
    with at.device(name) as device:
        device.subscribe(f"{name}/+")
    at.run(f"sessions delete {name}")
    at.create_topic(f"{name}.log", {})
    at.fetch(f"{name}.log", name)
    at.run(f"groups delete {name}")
    # A visit that has failed leaves its topic. Its session and its group expire.
    for topic in re.findall(r"visit-\w+\.log", at.run("list")):
        at.run(f"delete topic/{topic} --force")


class Ledger:
    """The messages of one kind, numbered from 0."""

    def __init__(self, estate: Estate, row: Row, faults: list[Period], seed: int) -> None:
        self.row, self.kind, self.faults = row, row.kind, faults
        self.is_kafka = isinstance(self.kind, kinds.Topic)
        self.has_retention = self.is_kafka or self.kind.name == "stream"
        # These kinds use the body as a key, an id or a subject, which has to be short.
        is_short = self.is_kafka or self.kind.name in ("deduplication", "retained")
        self.padding = "" if is_short else PADDING
        self.sent = self.repeats = self.during_faults = 0
        self.sent_at: list[float] = []
        self.confirmed: set[int] = set()
        # The latest call that has got each message, in the order of first arrivals.
        self.arrived: dict[int, Period] = {}
        self.newest = -1
        self.wrong: dict[str, list[int]] = {}
        self.lock = Lock()
        pause = 6 if self.kind.name in NARROW else 1
        self.sender = Client(estate, self.send, pause, f"{seed} send {self.kind.name}")
        pause = 4 if self.kind.keeps else 1
        self.reader = Client(estate, self.take, pause, f"{seed} take {self.kind.name}")

    def send(self, at: Clients) -> None:
        """A sender repeats an unconfirmed message only if the broker has to recognise it."""
        repeats = isinstance(self.kind, kinds.Idempotent | kinds.Deduplication)
        if not repeats or len(self.confirmed) == self.sent:
            self.sent_at.append(time.monotonic())
            self.sent += 1
        number = self.sent - 1
        body = f"{number}{self.padding}"
        # With a longer TTL, the queue of `expiring` would expire under a frozen sender.
        if isinstance(self.kind, kinds.Delayed | kinds.DelayedExchange):
            self.kind.hold(at, [body], 2)
        else:
            self.kind.send(at, body)
        with self.lock:
            self.confirmed.add(number)
        self.during_faults += any(it.end == math.inf for it in self.faults)

    def take(self, at: Clients) -> None:
        call = Period()
        at.received.clear()
        try:
            bodies = self.kind.take(at)
        except Exception:
            bodies, call.has_failed = at.received, True
            raise
        finally:
            call.end = time.monotonic()
            with self.lock:
                self.enter(bodies, call)

    def enter(self, bodies: list[str], call: Period) -> None:
        numbers = []
        for body in bodies:
            digits = body.removesuffix(self.padding)
            if digits.isdecimal() and int(digits) < self.sent and body == digits + self.padding:
                numbers.append(int(digits))
            else:
                self.blame(f"never sent, such as {body[:20]!r}", [self.sent])
            if isinstance(self.kind, kinds.Timed) and self.kind.due.pop(body, 0) > time.time():
                self.blame("early", numbers[-1:])
        for number in numbers:
            if not self.kind.keeps and (earlier := self.arrived.get(number)):
                self.repeats += 1
                # Kafka confirms a commit. Elsewhere a fault can lose an ack, or outlast a lease.
                may_lose_ack = self.kind.name != "group" and earlier.meets(self.faults)
                if not earlier.has_failed and not may_lose_ack:
                    self.blame("repeated after an ack", [number])
            self.arrived[number] = call
        self.newest = max([self.newest, *numbers])
        if self.kind.keeps and self.has_retention:
            self.check_log(numbers)

    def check_log(self, numbers: list[int]) -> None:
        """Each reading of a log has every message once, and no gap except by retention."""
        kept = bisect(self.sent_at, time.monotonic() - RETENTION_SECONDS)
        self.blame("stored twice", [it for it, count in Counter(numbers).items() if count > 1])
        for one, next_one in pairwise(it for it in numbers if it in self.confirmed):
            gap = range(max(one + 1, kept), next_one)
            self.blame("missing in the log", [*self.confirmed & {*gap}])
            self.blame("out of order", [next_one] if next_one < one else [])

    def blame(self, what: str, numbers: list[int]) -> None:
        if numbers:
            self.wrong[what] = sorted({*self.wrong.get(what, []), *numbers})[:10]

    def missing(self) -> list[int]:
        with self.lock:
            return sorted(self.confirmed - self.arrived.keys())

    def failures(self) -> list[str]:
        """For the end of the run. Each names up to ten messages."""
        if self.is_kafka or self.kind.name in ORDERED:
            order = [it for it in list(self.arrived) if it in self.confirmed]
            self.blame("out of order", [later for one, later in pairwise(order) if later < one])
        return [f"{self.kind.name}: {what}: {numbers}" for what, numbers in self.wrong.items()]

    def account(self, crashes: int) -> None:
        """Tells the row what the balance has to show. What has arrived was stored."""
        with self.lock:
            stored, arrived = len(self.confirmed | self.arrived.keys()), len(self.arrived)
        row, name, sending = self.row, self.kind.name, self.kind.sending
        row.seen.clear()
        row.slack.clear()
        row.count(sending, stored)
        row.count(self.kind.taking, arrived)
        # A send of several steps can be stored in part.
        if sending["confirmed"] > 1 or name == "transaction":
            row.slack.update({it: each * (self.sent - stored) for it, each in sending.items()})
        if self.has_retention:
            row.slack["retention"] = self.sent * sending["confirmed"]
        if name in UNQUEUED:
            uncounted = min(stored, crashes * UNCOUNTED_PER_CRASH)
            for it in {"confirmed", UNQUEUED[name]} & sending.keys():
                row.seen[it] -= uncounted
                row.slack[it] += uncounted
