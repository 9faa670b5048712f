"""The columns of the table: each client with its default settings, behind one interface."""

import json
import select
import socket
import struct
import threading
import time
import uuid
from collections import deque
from contextlib import suppress
from dataclasses import dataclass
from queue import Empty, SimpleQueue
from typing import Any, ClassVar

import boto3
import paho.mqtt.client as mqtt
import pika
import proton
from proton.handlers import TransactionHandler
from proton.reactor import LinkOption
from proton.utils import BlockingConnection, SendException

HOST = "127.0.0.1"
AMQP, MQTT, SQS, PUPPET = 5672, 1883, 9324, 9000
TTL_SECONDS = 6


@dataclass(frozen=True)
class Queue:
    """A queue, and what its row asks of it."""

    name: str
    is_small: bool = False
    expires: bool = False
    is_shared: bool = False
    has_poison: bool = False


@dataclass(frozen=True)
class Delivery:
    number: int
    is_flagged: bool = False
    count: int = 1


class Line:
    """Carries one connection, and can cut it as the death of a process does."""

    def __init__(self, port: int) -> None:
        self.listener = socket.create_server((HOST, 0))
        self.port = self.listener.getsockname()[1]
        self.is_cut = False
        self.thread = threading.Thread(target=self.carry, args=[port], daemon=True)
        self.thread.start()

    def carry(self, port: int) -> None:
        with self.listener:
            client = self.listener.accept()[0]
        with suppress(OSError), client, socket.create_connection((HOST, port)) as broker:
            for end in client, broker:
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while True:
                ready = select.select([client, broker], [], [], 0.2)[0]
                if self.is_cut and not ready:
                    broker.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                    return
                for end in ready:
                    if not (data := end.recv(1 << 16)):
                        return
                    (broker if end is client else client).sendall(data)

    def cut(self) -> None:
        self.is_cut = True
        self.thread.join()


class Client:
    """A connection for one queue. `ack` and `nack` are about the latest delivery."""

    peer = ""
    has_transactions = True
    # The messages that a small queue holds; 0 if queues have no limit.
    capacity = 2
    line: Line

    def __init__(self, queue: Queue, is_transacted: bool = False) -> None:
        self.queue, self.is_transacted = queue, is_transacted
        self.connect()

    def connect(self) -> None:
        raise NotImplementedError

    def produce(self) -> None:
        """Creates the queue."""
        raise NotImplementedError

    def send(self, number: int) -> bool:
        """False if the broker has refused the message."""
        raise NotImplementedError

    def consume(self) -> None:
        raise NotImplementedError

    def take(self, seconds: float) -> Delivery | None:
        raise NotImplementedError

    def ack(self) -> None:
        raise NotImplementedError

    def nack(self) -> None:
        raise NotImplementedError

    def end_transaction(self, commits: bool) -> None:
        raise NotImplementedError

    def close(self) -> None:
        raise NotImplementedError

    def crash(self) -> None:
        self.line.cut()


class Jms(Client):
    peer = "artemis"

    def call(self, *words: object) -> list[str]:
        print(*words, file=self.puppet, flush=True)
        status, *answer = self.puppet.readline().split()
        if status != "ok":
            raise RuntimeError(" ".join(answer))
        return answer

    def connect(self) -> None:
        self.line, self.puppet = Line(AMQP), socket.create_connection((HOST, PUPPET)).makefile("rw")
        # SESSION_TRANSACTED, or CLIENT_ACKNOWLEDGE.
        self.call("connect", self.line.port, 0 if self.is_transacted else 2)

    def produce(self) -> None:
        self.call("produce", self.queue.name)

    def send(self, number: int) -> bool:
        with suppress(RuntimeError):
            self.call("send", number, TTL_SECONDS * 1000 * self.queue.expires)
            return True
        return False

    def consume(self) -> None:
        self.call("consume", self.queue.name)

    def take(self, seconds: float) -> Delivery | None:
        got = self.call("take", int(seconds * 1000))
        return Delivery(int(got[0]), got[1] == "true", int(got[2])) if got else None

    def ack(self) -> None:
        self.call("acknowledge")

    def nack(self) -> None:
        self.call("recover")

    def end_transaction(self, commits: bool) -> None:
        self.call("commit" if commits else "rollback")

    def close(self) -> None:
        self.call("close")


def queue_capability(link: Any) -> None:
    terminus = link.source if link.is_receiver else link.target
    terminus.capabilities.put_object(proton.symbol("queue"))


class Proton(Client):
    peer = "artemis"

    def connect(self) -> None:
        self.line = Line(AMQP)
        self.connection = BlockingConnection(f"amqp://{HOST}:{self.line.port}", timeout=60)
        self.option = LinkOption()
        self.option.apply = queue_capability
        if self.is_transacted:
            self.begin()

    def begin(self) -> None:
        self.events: list[object] = []
        handler, connection = TransactionHandler(), self.connection
        for event in "declared", "committed", "aborted":
            setattr(handler, f"on_transaction_{event}", self.events.append)
        self.transaction = connection.container.declare_transaction(connection.conn, handler)
        connection.wait(lambda: self.events)

    def flush(self) -> None:
        with suppress(proton.Timeout):
            self.connection.wait(lambda: False, timeout=0.05)

    def produce(self) -> None:
        self.link = self.connection.create_sender(self.queue.name, options=self.option)

    def send(self, number: int) -> bool:
        ttl = TTL_SECONDS * self.queue.expires
        with suppress(SendException):
            self.link.send(proton.Message(body=str(number), durable=True, ttl=ttl))
            return True
        return False

    def consume(self) -> None:
        # The prefetch of Proton's `MessagingHandler`.
        self.link = self.connection.create_receiver(self.queue.name, 10, options=self.option)

    def take(self, seconds: float) -> Delivery | None:
        with suppress(proton.Timeout):
            message = self.link.receive(timeout=seconds)
            return Delivery(int(message.body), count=message.delivery_count + 1)
        return None

    def ack(self) -> None:
        if self.is_transacted:
            self.transaction.accept(self.link.fetcher.unsettled.popleft())
        else:
            self.link.accept()
        self.flush()

    def nack(self) -> None:
        self.link.release()
        self.flush()

    def end_transaction(self, commits: bool) -> None:
        (self.transaction.commit if commits else self.transaction.abort)()
        self.connection.wait(lambda: len(self.events) == 2)
        self.begin()

    def close(self) -> None:
        self.connection.close()


class Classic(Client):
    peer = "rabbitmq"
    kind = "classic"

    def connect(self) -> None:
        self.line = Line(AMQP)
        self.connection = pika.BlockingConnection(pika.ConnectionParameters(HOST, self.line.port))
        self.channel = self.connection.channel()
        self.got: deque[Any] = deque()
        if self.is_transacted:
            self.channel.tx_select()

    def produce(self) -> None:
        small = {"x-max-length": self.capacity, "x-overflow": "reject-publish"}
        arguments = {"x-queue-type": self.kind, **(small if self.queue.is_small else {})}
        self.channel.queue_declare(self.queue.name, durable=True, arguments=arguments)
        self.channel.confirm_delivery()

    def send(self, number: int) -> bool:
        ttl = str(TTL_SECONDS * 1000) if self.queue.expires else None
        properties = pika.BasicProperties(delivery_mode=2, expiration=ttl)
        with suppress(pika.exceptions.NackError):
            self.channel.basic_publish("", self.queue.name, str(number), properties)
            return True
        return False

    def consume(self) -> None:
        self.channel.basic_consume(self.queue.name, lambda _, *parts: self.got.append(parts))

    def take(self, seconds: float) -> Delivery | None:
        end = time.monotonic() + seconds
        while not self.got and (left := end - time.monotonic()) > 0:
            self.connection.process_data_events(left)
        if not self.got:
            return None
        method, properties, body = self.got.popleft()
        self.tag, count = method.delivery_tag, (properties.headers or {}).get("x-delivery-count", 0)
        return Delivery(int(body), method.redelivered, count + 1)

    def ack(self) -> None:
        self.channel.basic_ack(self.tag)

    def nack(self) -> None:
        self.channel.basic_nack(self.tag)

    def end_transaction(self, commits: bool) -> None:
        (self.channel.tx_commit if commits else self.channel.tx_rollback)()

    def close(self) -> None:
        self.connection.close()


class Quorum(Classic):
    kind = "quorum"


class Standard(Client):
    """What expires here is the visibility timeout, since retention is at least a minute."""

    peer = "elasticmq"
    has_transactions = False
    capacity = 0
    suffix = ""
    sqs: ClassVar[Any] = boto3.client(
        "sqs",
        endpoint_url=f"http://{HOST}:{SQS}",
        region_name="us-east-1",
        aws_access_key_id="any",
        aws_secret_access_key="any",
    )

    def connect(self) -> None:
        self.name = self.queue.name + self.suffix
        self.got: deque[Any] = deque()

    def create(self, name: str, attributes: dict[str, str]) -> str:
        fifo = {"FifoQueue": "true", "ContentBasedDeduplication": "true"} if self.suffix else {}
        return str(self.sqs.create_queue(QueueName=name, Attributes=attributes | fifo)["QueueUrl"])

    def produce(self) -> None:
        attributes = {"VisibilityTimeout": str(TTL_SECONDS)} if self.queue.expires else {}
        if self.queue.has_poison:
            dead = {"QueueUrl": self.create(f"dead-{self.name}", {})}
            found = self.sqs.get_queue_attributes(**dead, AttributeNames=["QueueArn"])
            redrive = {"deadLetterTargetArn": found["Attributes"]["QueueArn"], "maxReceiveCount": 3}
            attributes = {"VisibilityTimeout": "2", "RedrivePolicy": json.dumps(redrive)}
        self.url = self.create(self.name, attributes)

    def send(self, number: int) -> bool:
        group = {"MessageGroupId": "one"} if self.suffix else {}
        self.sqs.send_message(QueueUrl=self.url, MessageBody=str(number), **group)
        return True

    def consume(self) -> None:
        self.url = self.sqs.get_queue_url(QueueName=self.name)["QueueUrl"]

    def take(self, seconds: float) -> Delivery | None:
        end = time.monotonic() + seconds
        # SQS has no prefetch but the batch of a receive.
        wanted = {"MaxNumberOfMessages": 10, "WaitTimeSeconds": 1, "AttributeNames": ["All"]}
        while not self.got and time.monotonic() < end:
            got = self.sqs.receive_message(QueueUrl=self.url, **wanted).get("Messages", [])
            # A standard queue promises no order.
            self.got.extend(got if self.suffix else sorted(got, key=lambda it: int(it["Body"])))
        if not self.got:
            return None
        message = self.got.popleft()
        self.handle = {"QueueUrl": self.url, "ReceiptHandle": message["ReceiptHandle"]}
        count = int(message["Attributes"]["ApproximateReceiveCount"])
        return Delivery(int(message["Body"]), count=count)

    def ack(self) -> None:
        self.sqs.delete_message(**self.handle)

    def nack(self) -> None:
        self.sqs.change_message_visibility(**self.handle, VisibilityTimeout=0)

    def close(self) -> None:
        self.got.clear()

    def crash(self) -> None:
        self.got.clear()


class Fifo(Standard):
    suffix = ".fifo"


class Paho(Client):
    """A queue is a persistent session with QoS 1. Only an expiry needs MQTT 5."""

    peer = "mosquitto"
    has_transactions = False
    capacity = 1000

    def connect(self) -> None:
        self.got: SimpleQueue[Any] = SimpleQueue()

    def open(self, client_id: str, topic: str | None) -> None:
        is_v5, done = self.queue.expires, threading.Event()
        version = {"protocol": mqtt.MQTTv5} if is_v5 else {"clean_session": not topic}
        # An acknowledgement by hand stands for the return of paho's callback.
        client = mqtt.Client(
            mqtt.CallbackAPIVersion.VERSION2, client_id, manual_ack=True, **version
        )
        client.on_message = lambda _client, _data, message: self.got.put(message)
        client.on_connect = lambda *_: client.subscribe(topic, 1) if topic else done.set()
        client.on_subscribe = lambda *_: done.set()
        lasting = mqtt.Properties(mqtt.PacketTypes.CONNECT)
        lasting.SessionExpiryInterval = 3600
        self.line, self.client = Line(MQTT), client
        session = {"clean_start": False, "properties": lasting} if is_v5 else {}
        client.connect(HOST, self.line.port, **session)
        client.loop_start()
        assert done.wait(60), "the broker has not answered"

    def produce(self) -> None:
        if not self.queue.is_shared:
            self.consume()
            self.close()
        self.open(f"to-{self.queue.name}", None)

    def send(self, number: int) -> bool:
        properties = None
        if self.queue.expires:
            properties = mqtt.Properties(mqtt.PacketTypes.PUBLISH)
            properties.MessageExpiryInterval = TTL_SECONDS
        sent = self.client.publish(self.queue.name, number, 1, properties=properties)
        sent.wait_for_publish(20)
        return bool(sent.is_published())

    def consume(self) -> None:
        name, self.got = self.queue.name, SimpleQueue()
        if self.queue.is_shared:
            self.open(uuid.uuid4().hex, f"$share/workers/{name}")
        else:
            self.open(name, name)

    def take(self, seconds: float) -> Delivery | None:
        with suppress(Empty):
            self.message = self.got.get(timeout=seconds)
            return Delivery(int(self.message.payload), bool(self.message.dup))
        return None

    def ack(self) -> None:
        self.client.ack(self.message.mid, 1)

    def nack(self) -> None:
        """A client asks for a message again by a new connection."""
        self.close()
        self.consume()

    def close(self) -> None:
        self.client.disconnect()
        self.client.loop_stop()

    def crash(self) -> None:
        self.line.cut()
        self.close()


COLUMNS = {it.__name__.lower(): it for it in [Jms, Proton, Classic, Quorum, Standard, Fifo, Paho]}
