"""The real client of each protocol, as the estate uses it. A call that is not confirmed raises."""

import json
import logging
import queue
import socket
import struct
import subprocess
import threading
import urllib.request
import uuid
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Any

import boto3
import paho.mqtt.client as mqtt
import pika
from botocore.config import Config
from brokers import HOST, HTTP, Node, until
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from proton import Terminus, symbol
from proton.reactor import Container, LinkOption
from proton.utils import BlockingConnection

# A reader stops when nothing has arrived for this long.
QUIET_SECONDS = 0.5
SILENT = logging.getLogger("clients")
SILENT.addHandler(logging.NullHandler())
SILENT.propagate = False
# A session of boto3 is not safe for threads; its clients are.
SESSION, AWS_LOCK = boto3.Session(), threading.Lock()


def password(user: str) -> str:
    return f"the-password-of-the-user-{user}"


@dataclass(frozen=True)
class Clients:
    """One user's clients at one broker. They wait `patience` seconds for a confirmation."""

    node: Node
    folder: Path
    user: str = "team"
    patience: int = 60
    # How often boto3 tries a call.
    attempts: int = 3
    # What consumers have got. A call that fails may have acknowledged some of it.
    received: list[str] = field(default_factory=list)

    def note(self, body: str) -> str:
        self.received.append(body)
        return body

    def run(self, line: str, stdin: str = "") -> str:
        token = str(self.folder / f"{self.user}.token")
        if line.startswith(("publish", "consume")):
            line += f" --timeout {self.patience}s"
        return self.node.run(line, "--token-file", token, stdin=stdin)

    def show(self, line: str) -> Any:
        return json.loads(self.run(f"{line} -o json"))

    def consume(self, name: str) -> list[str]:
        """Takes what is ready in a queue, over gRPC."""
        line = f"consume queue/{name} --wait 500ms --format raw --timeout {self.patience}s"
        line += f" --server http://{self.node.address('grpc')} --token-file"
        command = [self.node.binary, *line.split(), str(self.folder / f"{self.user}.token")]
        done = subprocess.run(command, input="", capture_output=True, text=True, timeout=180)
        bodies = [self.note(it) for it in done.stdout.split()]
        assert done.returncode == 0, f"`consume queue/{name}`: {done.stderr.strip()}"
        return bodies

    @contextmanager
    def channel(self) -> Iterator[Any]:
        parameters = pika.ConnectionParameters(
            HOST,
            self.node.port["amqp"],
            credentials=pika.PlainCredentials(self.user, password(self.user)),
            blocked_connection_timeout=self.patience,
        )
        with pika.BlockingConnection(parameters) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            yield channel

    def publish(self, exchange: str, key: str, body: str, **properties: Any) -> None:
        with self.channel() as channel:
            durable = pika.BasicProperties(delivery_mode=2, **properties)
            channel.basic_publish(exchange, key, body, durable)

    def drain(self, name: str, *, rejects: bool = False, **arguments: Any) -> list[str]:
        """Takes what is ready in a queue, over AMQP 0-9-1."""
        bodies = []
        with self.channel() as channel:
            channel.basic_qos(prefetch_count=100)
            for method, _, body in channel.consume(name, False, False, arguments, QUIET_SECONDS):
                if not method:
                    break
                bodies.append(body.decode())
                if rejects:
                    channel.basic_reject(method.delivery_tag, requeue=False)
                else:
                    self.note(body.decode())
                    channel.basic_ack(method.delivery_tag)
        return bodies

    def policy(self, method: str, name: str, policy: object = None) -> None:
        """Calls RabbitMQ's HTTP API."""
        login = b64encode(f"{self.user}:{password(self.user)}".encode()).decode()
        request = urllib.request.Request(
            f"http://{self.node.address('rabbithttp')}/api/policies/%2F/{name}",
            json.dumps(policy).encode() if policy else None,
            {"Authorization": f"Basic {login}", "Content-Type": "application/json"},
            method=method,
        )
        HTTP.open(request, timeout=self.patience).close()

    def aws(self, service: str) -> Any:
        with AWS_LOCK:
            return aws(service, self.node.address("sqs"), self.user, self.attempts)

    def url(self, name: str) -> str:
        return f"http://{self.node.address('sqs')}/default/{name}"

    def receive(self, name: str, **more: int) -> list[Any]:
        options = {"MaxNumberOfMessages": 10, "WaitTimeSeconds": 1} | more
        reply = self.aws("sqs").receive_message(QueueUrl=self.url(name), **options)
        return list(reply.get("Messages", []))

    def poll(self, name: str) -> list[str]:
        """Takes what is ready in a queue, over SQS."""
        messages, sqs = self.receive(name), self.aws("sqs")
        bodies = [self.note(message["Body"]) for message in messages]
        for message in messages:
            sqs.delete_message(QueueUrl=self.url(name), ReceiptHandle=message["ReceiptHandle"])
        return bodies

    def kafka(self, more: dict[str, Any]) -> dict[str, Any]:
        return more | {
            "bootstrap.servers": self.node.address("kafka"),
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "PLAIN",
            "sasl.username": self.user,
            "sasl.password": password(self.user),
            "allow.auto.create.topics": False,
            "enable.metrics.push": False,
            "logger": SILENT,
        }

    def create_topic(self, name: str, settings: dict[str, str]) -> None:
        admin = AdminClient(self.kafka({}))

        def exists() -> bool:
            try:
                admin.create_topics([NewTopic(name, 1, config=settings)])[name].result()
            except KafkaException as error:
                code = error.args[0].code()
                assert code in (KafkaError.TOPIC_ALREADY_EXISTS, KafkaError.REQUEST_TIMED_OUT), (
                    error
                )
                return bool(code == KafkaError.TOPIC_ALREADY_EXISTS)
            return True

        until("the topic exists", exists)

    def producer(self, transactional_id: str = "") -> Producer:
        settings: dict[str, Any] = {"message.timeout.ms": self.patience * 1000}
        if not transactional_id:
            return Producer(self.kafka(settings | {"enable.idempotence": True}))
        settings |= {"transactional.id": transactional_id, "transaction.timeout.ms": 900_000}
        # librdkafka waits this long at a frozen coordinator, and again to ask it for the next one.
        settings["socket.timeout.ms"] = 10_000
        producer = Producer(self.kafka(settings))
        producer.init_transactions(self.patience)
        producer.begin_transaction()
        return producer

    def produce(self, producer: Producer, topic: str, key: str, value: str | None) -> None:
        errors: list[Any] = []
        producer.produce(topic, value, key, on_delivery=lambda error, _: errors.append(error))
        producer.flush(self.patience + 5)
        assert errors == [None], errors

    def fetch(self, topic: str, group: str = "") -> list[Any]:
        """Reads committed records to the end: from the start, or as a member of a group."""
        settings = {"group.id": group or "none", "enable.partition.eof": True}
        settings |= {"auto.offset.reset": "earliest", "enable.auto.commit": False}
        consumer, records = Consumer(self.kafka(settings)), []
        try:
            if group:
                consumer.subscribe([topic])
            else:
                consumer.assign([TopicPartition(topic, 0, 0)])
            while (record := consumer.poll(self.patience)) is not None and not record.error():
                records.append(record)
            error = None if record is None else record.error()
            assert error and error.code() == KafkaError._PARTITION_EOF, error or "no response"
            if group and records:
                self.received.extend(it.value().decode() for it in records)
                consumer.commit(asynchronous=False)
        finally:
            consumer.close()
        return records

    def call_kafka(self, key: int, version: int, request: bytes) -> bytes:
        """Sends one request of Kafka's protocol, which no library would repeat on demand."""
        login = f"\0{self.user}\0{password(self.user)}".encode()
        calls = [(17, 1, text("PLAIN")), (36, 0, sized(login)), (key, version, request)]
        address = HOST, self.node.port["kafkasingle"]
        with socket.create_connection(address, self.patience) as it, it.makefile("rb") as replies:
            for *header, body in calls:
                it.sendall(sized(struct.pack(">hhih", *header, 1, -1) + body))
                reply = replies.read(int.from_bytes(replies.read(4), "big"))
        return reply[4:]

    @contextmanager
    def jms(self) -> Iterator[Any]:
        """A connection of AMQP 1.0 with the client id `shop`."""
        container = Container()
        container.container_id = "shop"
        connection = BlockingConnection(
            f"amqp://{self.node.address('amqp')}",
            self.patience,
            container,
            user=self.user,
            password=password(self.user),
            allowed_mechs="PLAIN",
            allow_insecure_mechs=True,
            reconnect=False,
        )
        try:
            yield connection
        finally:
            connection.close()

    @contextmanager
    def device(self, session: str = "") -> Iterator[Device]:
        device = Device(self, session)
        try:
            yield device
        finally:
            device.client.disconnect()
            device.client.loop_stop()


@cache
def aws(service: str, address: str, user: str, attempts: int) -> Any:
    return SESSION.client(
        service,
        endpoint_url=f"http://{address}",
        region_name="us-east-1",
        aws_access_key_id=user,
        aws_secret_access_key=password(user),
        config=Config(proxies={}, retries={"total_max_attempts": attempts}),
    )


def text(value: str) -> bytes:
    return struct.pack(">h", len(value)) + value.encode()


def sized(value: bytes) -> bytes:
    return struct.pack(">i", len(value)) + value


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


class JmsTopic(LinkOption):  # type: ignore[misc]
    """Marks a link as Qpid JMS does for a topic, and a receiver as a durable subscriber."""

    def apply(self, link: Any) -> None:
        terminus = link.source if link.is_receiver else link.target
        terminus.capabilities.put_object(symbol("topic"))
        if link.is_receiver:
            terminus.durability, terminus.expiry_policy = Terminus.DELIVERIES, Terminus.EXPIRE_NEVER


class Device:
    """A connected client of MQTT 5. Its session lasts if it has a name."""

    def __init__(self, clients: Clients, session: str) -> None:
        self.patience, self.note = clients.patience, clients.note
        self.codes: queue.Queue[Any] = queue.Queue()
        self.messages: queue.Queue[Any] = queue.Queue()
        api, name = mqtt.CallbackAPIVersion.VERSION2, session or uuid.uuid4().hex
        self.client = mqtt.Client(api, name, protocol=mqtt.MQTTv5, reconnect_on_failure=False)
        self.client.on_connect = lambda _c, _u, _f, code, _p: self.codes.put(code)
        self.client.on_publish = self.client.on_connect
        self.client.on_disconnect = lambda *_: self.codes.put(None)
        self.client.on_subscribe = lambda _c, _u, _m, codes, _p: self.codes.put(codes[0])
        self.client.on_message = lambda _c, _u, it: self.messages.put(it)
        self.client.manual_ack_set(True)
        self.client.username_pw_set(clients.user, password(clients.user))
        lasts = Properties(PacketTypes.CONNECT)
        lasts.SessionExpiryInterval = 3600 if session else 0
        self.client.connect(HOST, clients.node.port["mqtt"], 60, "", 0, not session, lasts)
        self.client.loop_start()
        self.confirm()

    def confirm(self) -> None:
        code = self.codes.get(timeout=self.patience)
        assert code is not None, "the device is disconnected"
        assert not code.is_failure, code

    def subscribe(self, topic: str) -> None:
        self.client.subscribe(topic, 1)
        self.confirm()

    def publish(self, topic: str, body: str, *, retain: bool = False, seconds: int = 0) -> None:
        properties = Properties(PacketTypes.PUBLISH)
        if seconds:
            properties.MessageExpiryInterval = seconds
        self.client.publish(topic, body, 1, retain, properties)
        self.confirm()

    def drain(self) -> list[str]:
        bodies = []
        with suppress(queue.Empty):
            while True:
                message = self.messages.get(timeout=QUIET_SECONDS)
                bodies.append(self.note(message.payload.decode()))
                self.client.ack(message.mid, message.qos)
        return bodies
