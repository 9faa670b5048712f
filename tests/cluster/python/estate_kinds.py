"""Every kind of state, each as a route that takes messages in and hands them out again."""

import json
import struct
import time
from contextlib import suppress
from typing import Any, ClassVar

from brokers import until
from confluent_kafka import KafkaError, Producer
from estate_clients import QUIET_SECONDS, Clients, JmsTopic, crc32c, sized, text
from proton import Message, Timeout

WAITING = ["one", "two", "three"]
ARN = "arn:aws:{}:us-east-1:default:{}"
RETRIED = KafkaError.NOT_LEADER_FOR_PARTITION, KafkaError.REQUEST_TIMED_OUT
KINDS: dict[str, type[Kind]] = {}


class Kind:
    """Every subclass with a name is part of the estate, and needs a row in `estate.py`."""

    name: ClassVar[str]
    # The object at which a user without permissions is refused, if that is not `queue/NAME`.
    guarded: ClassVar[str] = ""
    # The object at which messages of this kind can wait, so that no link copies them.
    waits_for: ClassVar[str] = ""
    # True if reading removes nothing.
    keeps: ClassVar[bool] = False
    is_ordered: ClassVar[bool] = True
    # What the balance has to count for each message that is sent, and for each that is taken.
    sending: ClassVar[dict[str, int]] = {"confirmed": 1}
    taking: ClassVar[dict[str, int]] = {"acknowledged": 1}

    def __init_subclass__(cls, name: str = "") -> None:
        if name:
            cls.name, KINDS[name] = name, cls

    def declare(self, at: Clients) -> None:
        """Creates the objects, unless they exist."""
        raise NotImplementedError

    def send(self, at: Clients, body: str) -> None:
        raise NotImplementedError

    def take(self, at: Clients) -> list[str]:
        """The messages that a consumer gets now."""
        raise NotImplementedError

    def delete(self, at: Clients) -> None:
        at.run(f"delete queue/{self.name} --force")

    def hold(self, at: Clients, bodies: list[str], _seconds: int) -> None:
        """Sends the messages that meet the event. A timer ends after these seconds."""
        for body in bodies:
            self.send(at, body)

    def resume(self, at: Clients, fate: str) -> None:
        """Does what the clients that were at work do after the event."""


class Amqp(Kind):
    """A queue of RabbitMQ's clients."""

    arguments: ClassVar[dict[str, Any]] = {}

    def declare(self, at: Clients) -> None:
        with at.channel() as channel:
            channel.queue_declare(self.name, durable=True, arguments=self.arguments)

    def send(self, at: Clients, body: str) -> None:
        at.publish("", self.name, body)

    def take(self, at: Clients) -> list[str]:
        return at.drain(self.name)

    def delete(self, at: Clients) -> None:
        with at.channel() as channel:
            channel.queue_delete(self.name)


class Queue(Amqp, name="queue"):
    arguments: ClassVar[dict[str, Any]] = {"x-queue-type": "quorum"}


class Ordered(Kind, name="ordered"):
    def declare(self, at: Clients) -> None:
        at.run("declare queue/ordered --ordering Key")

    def send(self, at: Clients, body: str) -> None:
        at.run("publish queue/ordered --key customer", body)

    def take(self, at: Clients) -> list[str]:
        return at.consume(self.name)


class Timed(Kind):
    """The messages that meet the event are due later, and may not arrive before."""

    is_ordered = False
    due: dict[str, float]

    def __init__(self) -> None:
        self.due = {}

    def send_later(self, at: Clients, body: str, seconds: int) -> None:
        raise NotImplementedError

    def send(self, at: Clients, body: str) -> None:
        self.send_later(at, body, 0)

    def hold(self, at: Clients, bodies: list[str], seconds: int) -> None:
        for body in bodies:
            self.due[body] = time.time() + seconds
            self.send_later(at, body, seconds)

    def take(self, at: Clients) -> list[str]:
        bodies = at.drain(self.name)
        assert all(self.due.get(body, 0) <= time.time() for body in bodies), f"early: {bodies}"
        return bodies


class Delayed(Timed, name="delayed"):
    def declare(self, at: Clients) -> None:
        at.run("declare queue/delayed")

    def send_later(self, at: Clients, body: str, seconds: int) -> None:
        at.run(f"publish queue/delayed --delay {seconds}s", body)


class Expiring(Timed, name="expiring"):
    """Symfony's delay: a queue with a TTL and a dead-letter exchange, which expires soon after."""

    guarded = "queue/default/expiring.0"
    queues: frozenset[str] = frozenset()

    def declare(self, at: Clients) -> None:
        with at.channel() as channel:
            channel.queue_declare(self.name, durable=True)
            channel.queue_bind(self.name, "amq.direct", self.name)

    def send_later(self, at: Clients, body: str, seconds: int) -> None:
        name = f"expiring.{seconds}"
        expiry = {"x-message-ttl": seconds * 1000, "x-expires": (seconds or 600) * 1000 + 5000}
        target = {"x-dead-letter-exchange": "amq.direct", "x-dead-letter-routing-key": self.name}
        with at.channel() as channel:
            channel.queue_declare(name, durable=True, arguments=expiry | target)
            channel.basic_publish("", name, body)
        self.queues |= {name}

    def delete(self, at: Clients) -> None:
        with at.channel() as channel:
            for name in [*self.queues, self.name]:
                channel.queue_delete(name)


class Sqs(Kind):
    """A queue of SQS."""

    is_ordered = False

    def declare(self, at: Clients) -> None:
        at.aws("sqs").create_queue(QueueName=self.name)

    def send(self, at: Clients, body: str) -> None:
        at.aws("sqs").send_message(QueueUrl=at.url(self.name), MessageBody=body)

    def take(self, at: Clients) -> list[str]:
        return at.poll(self.name)

    def delete(self, at: Clients) -> None:
        at.aws("sqs").delete_queue(QueueUrl=at.url(self.name))


class Leased(Sqs, name="leased"):
    """A worker holds the messages, and gives them back after the event."""

    def hold(self, at: Clients, bodies: list[str], seconds: int) -> None:
        super().hold(at, bodies, seconds)
        self.held: list[Any] = []
        while len(self.held) < len(bodies):
            self.held += at.receive(self.name, VisibilityTimeout=900, WaitTimeSeconds=20)

    def resume(self, at: Clients, fate: str) -> None:
        if fate in ("freed", "empty"):
            return
        assert not at.receive(self.name), "a second worker gets a leased message"
        for it in self.held:
            at.aws("sqs").change_message_visibility(
                QueueUrl=at.url(self.name), ReceiptHandle=it["ReceiptHandle"], VisibilityTimeout=0
            )


class DeadLetters(Kind, name="dead-letters"):
    def declare(self, at: Clients) -> None:
        at.run("declare queue/dead-letters")

    def send(self, at: Clients, body: str) -> None:
        at.run("publish queue/dead-letters", body)
        at.run("consume queue/dead-letters --count 1 --wait 60s --reject --note refused")

    def take(self, at: Clients) -> list[str]:
        lines = at.run("consume queue/dead-letters/dead --wait 500ms").splitlines()
        letters = [json.loads(line) for line in lines]
        assert all(it["death"]["note"] == "refused" for it in letters), letters
        return [it["payload"] for it in letters]


class Outbox(Amqp, name="outbox"):
    """Dead letters wait for a full queue."""

    # A queue that is declared again may overtake the letters of the deleted one.
    is_ordered = False

    def declare(self, at: Clients) -> None:
        one = {"x-max-length": 1, "x-overflow": "reject-publish"}
        target = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": f"{self.name}.full"}
        with at.channel() as channel:
            channel.queue_declare(f"{self.name}.full", durable=True, arguments=one)
            channel.queue_declare(self.name, durable=True, arguments=target)

    def send(self, at: Clients, body: str) -> None:
        super().send(at, body)
        until("the message is rejected", lambda: at.drain(self.name, rejects=True))

    def take(self, at: Clients) -> list[str]:
        return at.drain(f"{self.name}.full")


class Deleted(Kind, name="deleted"):
    """The dead letters of a deleted queue wait for a full one."""

    is_ordered = False
    waits_for = "queue/default/deleted.full"

    def declare(self, at: Clients) -> None:
        at.run("declare queue/deleted.full --max-messages 1")

    def send(self, at: Clients, body: str) -> None:
        at.run("declare queue/deleted --set deadLetter.queueRef.name=deleted.full")
        at.run("publish queue/deleted", body)
        at.run("consume queue/deleted --count 1 --wait 60s --reject")

    def hold(self, at: Clients, bodies: list[str], seconds: int) -> None:
        super().hold(at, bodies, seconds)
        at.run("delete queue/deleted --force")

    def take(self, at: Clients) -> list[str]:
        return at.consume("deleted.full")

    def delete(self, at: Clients) -> None:
        """The queue is deleted already."""


class Topic(Kind, name="topic"):
    guarded = "topic/default/topic"
    keeps = True
    taking: ClassVar[dict[str, int]] = {}
    settings: ClassVar[dict[str, str]] = {}

    def declare(self, at: Clients) -> None:
        at.create_topic(self.name, self.settings)

    def send(self, at: Clients, body: str) -> None:
        at.produce(at.producer(), self.name, body, body)

    def take(self, at: Clients) -> list[str]:
        records = at.fetch(self.name)
        assert all(it.key() == it.value() for it in records), "a key has changed"
        return [it.value().decode() for it in records]

    def delete(self, at: Clients) -> None:
        at.run(f"delete topic/{self.name} --force")


class Compacted(Topic, name="compacted"):
    """Each message replaces an older value of its key. Another key is set and deleted."""

    guarded = "topic/default/compacted"
    sending: ClassVar[dict[str, int]] = {"confirmed": 4}
    settings: ClassVar[dict[str, str]] = {
        "cleanup.policy": "compact",
        "max.compaction.lag.ms": "1000",
    }

    def send(self, at: Clients, body: str) -> None:
        producer = at.producer()
        for key, value in [(body, "older"), ("key", "deleted"), ("key", None), (body, body)]:
            at.produce(producer, self.name, key, value)

    def take(self, at: Clients) -> list[str]:
        newest = {it.key(): it.value() for it in at.fetch(self.name)}
        return [value.decode() for value in newest.values() if value]


class Transaction(Topic, name="transaction"):
    """The messages that meet the event are in an open transaction."""

    guarded = "group/default/short"
    waits_for = "topic/default/transaction"
    producer: Producer

    def send(self, at: Clients, body: str) -> None:
        producer = at.producer("short")
        at.produce(producer, self.name, body, body)
        producer.commit_transaction(at.patience)

    def hold(self, at: Clients, bodies: list[str], _seconds: int) -> None:
        self.producer = at.producer("long")
        for body in bodies:
            at.produce(self.producer, self.name, body, body)

    def resume(self, at: Clients, fate: str) -> None:
        if fate in ("undone", "empty"):
            # The application starts again.
            at.producer("long")
            return
        assert self.take(at) == ["first"], "a reader sees an open transaction"
        self.producer.commit_transaction(at.patience)


class Exchange(Amqp, name="exchange"):
    """A topic exchange leads to a headers exchange, and that to the queue."""

    guarded = "topic/default/entrance"
    sending: ClassVar[dict[str, int]] = {"confirmed": 2, "unroutable": 1}

    def declare(self, at: Clients) -> None:
        super().declare(at)
        with at.channel() as channel:
            channel.exchange_declare("entrance", "topic", durable=True)
            channel.exchange_declare("sorter", "headers", durable=True)
            channel.exchange_bind("sorter", "entrance", "orders.*")
            channel.queue_bind(self.name, "sorter", "", {"region": "eu"})

    def send(self, at: Clients, body: str) -> None:
        at.publish("entrance", "orders.new", "without a route", headers={"region": "us"})
        at.publish("entrance", "orders.new", body, headers={"region": "eu"})

    def delete(self, at: Clients) -> None:
        super().delete(at)
        with at.channel() as channel:
            channel.exchange_delete("entrance")
            channel.exchange_delete("sorter")


class DelayedExchange(Timed, name="delayed-exchange"):
    guarded = "topic/default/later"

    def declare(self, at: Clients) -> None:
        with at.channel() as channel:
            kind = {"x-delayed-type": "fanout"}
            channel.exchange_declare("later", "x-delayed-message", durable=True, arguments=kind)
            channel.queue_declare(self.name, durable=True)
            channel.queue_bind(self.name, "later")

    def send_later(self, at: Clients, body: str, seconds: int) -> None:
        at.publish("later", "", body, headers={"x-delay": seconds * 1000})

    def delete(self, at: Clients) -> None:
        with at.channel() as channel:
            channel.exchange_delete("later")
            channel.queue_delete(self.name)


class Binding(Topic, name="binding"):
    """A queue has room for one of the topic's records. The others wait in the topic."""

    guarded = "topic/default/binding"
    keeps, taking = False, Kind.taking

    def declare(self, at: Clients) -> None:
        super().declare(at)
        at.run("declare queue/binding --max-messages 1")
        at.run("bind queue/binding topic/binding")

    def take(self, at: Clients) -> list[str]:
        return at.consume(self.name)

    def delete(self, at: Clients) -> None:
        at.run("delete queue/binding topic/binding --force")


class Group(Topic, name="group"):
    guarded = "topic/default/group"
    keeps = False

    def take(self, at: Clients) -> list[str]:
        return [it.value().decode() for it in at.fetch(self.name, "billing")]

    def delete(self, at: Clients) -> None:
        at.run("groups delete billing")
        super().delete(at)


class Policy(Amqp, name="policy"):
    """Only a policy leads the messages that are rejected after the event to their reader."""

    def put(self, at: Clients) -> None:
        dead = {"dead-letter-exchange": "amq.direct", "dead-letter-routing-key": "rejected"}
        policy = {"pattern": "^policy", "definition": dead, "priority": 1, "apply-to": "queues"}
        at.policy("PUT", "rejected", policy)

    def declare(self, at: Clients) -> None:
        self.put(at)
        super().declare(at)
        with at.channel() as channel:
            channel.queue_declare("policy.rejected", durable=True)
            channel.queue_bind("policy.rejected", "amq.direct", "rejected")

    def take(self, at: Clients) -> list[str]:
        at.drain(self.name, rejects=True)
        return at.drain("policy.rejected")

    def delete(self, at: Clients) -> None:
        at.policy("DELETE", "rejected")
        super().delete(at)


class Deduplication(Sqs, name="deduplication"):
    """A sender repeats after the event what it has sent to a FIFO queue before."""

    guarded = "queue/default/deduplication.fifo"
    is_ordered = True
    fifo = "deduplication.fifo"

    def declare(self, at: Clients) -> None:
        at.aws("sqs").create_queue(QueueName=self.fifo, Attributes={"FifoQueue": "true"})

    def send(self, at: Clients, body: str) -> None:
        ids = {"MessageGroupId": "customer", "MessageDeduplicationId": body}
        at.aws("sqs").send_message(QueueUrl=at.url(self.fifo), MessageBody=body, **ids)

    def take(self, at: Clients) -> list[str]:
        return at.poll(self.fifo)

    def delete(self, at: Clients) -> None:
        at.aws("sqs").delete_queue(QueueUrl=at.url(self.fifo))

    def resume(self, at: Clients, fate: str) -> None:
        if fate != "empty":
            self.send(at, "first")


class Idempotent(Topic, name="idempotent"):
    """A producer repeats its last batch after the event, and goes on with the next sequence."""

    guarded = "topic/default/idempotent"

    def __init__(self) -> None:
        self.id, self.sent = b"", list[str]()

    def send(self, at: Clients, body: str) -> None:
        if not self.id:
            self.id = at.call_kafka(22, 0, struct.pack(">hi", -1, 60_000))[6:]
        self.produce(at, len(self.sent), body)
        self.sent.append(body)

    def resume(self, at: Clients, fate: str) -> None:
        if fate == "empty":
            self.id, self.sent = b"", []
        else:
            self.produce(at, len(self.sent) - 1, self.sent[-1])

    def produce(self, at: Clients, sequence: int, body: str) -> None:
        # A short length as a varint is one byte with twice its value.
        field = bytes([2 * len(body)]) + body.encode()
        record, now = bytes(3) + field + field + bytes(1), int(time.time() * 1000)
        batch = struct.pack(">hiqq", 0, 0, now, now) + self.id + struct.pack(">ii", sequence, 1)
        batch += bytes([2 * len(record)]) + record
        batch = bytes(8) + sized(struct.pack(">ibI", -1, 2, crc32c(batch)) + batch)
        request = struct.pack(">hhii", -1, -1, at.patience * 1000, 1) + text(self.name)
        request += struct.pack(">ii", 1, 0) + sized(batch)

        def is_stored() -> bool:
            (code,) = struct.unpack_from(">h", at.call_kafka(0, 3, request), 14 + len(self.name))
            assert code == 0 or code in RETRIED, KafkaError(code)
            return bool(code == 0)

        until("Produce succeeds", is_stored, at.patience)


class Stream(Amqp, name="stream"):
    guarded = "topic/default/stream"
    keeps, taking = True, Topic.taking
    arguments: ClassVar[dict[str, Any]] = {"x-queue-type": "stream"}

    def take(self, at: Clients) -> list[str]:
        first: dict[str, Any] = {"x-stream-offset": "first"}
        return at.drain(self.name, **first)


class Sns(Sqs, name="sns"):
    """A subscription with a filter."""

    guarded = "topic/default/news"
    sending: ClassVar[dict[str, int]] = {"confirmed": 2, "no_listener": 1}
    topic = ARN.format("sns", "news")

    def declare(self, at: Clients) -> None:
        super().declare(at)
        sns = at.aws("sns")
        sns.create_topic(Name="news")
        sns.subscribe(
            TopicArn=self.topic,
            Protocol="sqs",
            Endpoint=ARN.format("sqs", self.name),
            Attributes={"RawMessageDelivery": "true", "FilterPolicy": '{"region": ["eu"]}'},
        )

    def send(self, at: Clients, body: str) -> None:
        sns = at.aws("sns")
        for message, region in [("filtered", "us"), (body, "eu")]:
            attributes = {"region": {"DataType": "String", "StringValue": region}}
            sns.publish(TopicArn=self.topic, Message=message, MessageAttributes=attributes)

    def delete(self, at: Clients) -> None:
        at.aws("sns").delete_topic(TopicArn=self.topic)
        super().delete(at)


class Jms(Kind, name="jms"):
    """A durable subscription whose subscriber is away."""

    guarded = "topic/default/amq.topic"

    def declare(self, at: Clients) -> None:
        with at.jms() as connection:
            connection.create_receiver("prices", 0, name="prices", options=JmsTopic())

    def send(self, at: Clients, body: str) -> None:
        with at.jms() as connection:
            sender = connection.create_sender("prices", options=JmsTopic())
            sender.send(Message(body, durable=True))

    def take(self, at: Clients) -> list[str]:
        bodies = []
        with at.jms() as connection, suppress(Timeout):
            receiver = connection.create_receiver("prices", 100, name="prices", options=JmsTopic())
            while True:
                bodies.append(at.note(receiver.receive(QUIET_SECONDS).body))
                receiver.accept()
        return bodies

    def delete(self, at: Clients) -> None:
        at.run("delete queue/jms.shop.prices --force")


class Session(Kind, name="session"):
    """A persistent session of MQTT whose device is away."""

    guarded = "topic/default/amq.topic"
    filter = "session/+"

    def declare(self, at: Clients) -> None:
        with at.device(self.name) as device:
            device.subscribe(self.filter)

    def send(self, at: Clients, body: str) -> None:
        with at.device() as device:
            device.publish(f"{self.name}/a", body)

    def take(self, at: Clients) -> list[str]:
        with at.device(self.name) as device:
            return device.drain()

    def delete(self, at: Clients) -> None:
        at.run(f"sessions delete {self.name}")


class Shared(Session, name="shared"):
    filter = "$share/pool/shared/+"

    def delete(self, at: Clients) -> None:
        super().delete(at)
        until("the subscription has ended", lambda: "share:pool" not in at.run("list"))


class Retained(Kind, name="retained"):
    guarded = "topic/default/amq.topic"
    keeps, is_ordered, taking = True, False, Topic.taking

    def declare(self, at: Clients) -> None:
        """The first connection of MQTT creates its exchange."""

    def send(self, at: Clients, body: str) -> None:
        with at.device() as device:
            device.publish(f"retained/{body}", body, retain=True)

    def take(self, at: Clients) -> list[str]:
        with at.device() as device:
            device.subscribe("retained/+")
            return device.drain()

    def delete(self, at: Clients) -> None:
        with at.device() as device:
            for body in ["first", *WAITING]:
                device.publish(f"retained/{body}", "", retain=True)
