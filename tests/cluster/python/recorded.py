"""Clients of Kafka, AMQP and MQTT across versions. `recorded_broker.py` has the arguments."""

import queue
import socket
from typing import Any

import paho.mqtt.client as mqtt
import pika
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewPartitions, NewTopic
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from recorded_broker import AMQP_PORT, HOST, KAFKA_PORT, LIMIT_SECONDS, MQTT_PORT, VERB, expect

DAY_SECONDS = 24 * 3600

KAFKA: dict[str, Any] = {"bootstrap.servers": f"{HOST}:{KAFKA_PORT}", "enable.metrics.push": False}
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
BATCHES = {codec: [f"{codec} {n} ".encode() * 10 for n in range(3)] for codec in CODECS}
RECORDS = [value for batch in BATCHES.values() for value in batch]
HEADERS: Any = [("binary", b"\x00\xff"), ("null", None)]
PRODUCED_MS = 1_700_000_000_000
# A group for each protocol, with its cursor: one of them in the middle of a compressed batch.
CURSORS = {"classic": 1, "consumer": 4}

PROPERTIES = pika.BasicProperties(
    content_type="text/plain",
    delivery_mode=2,
    priority=2,
    correlation_id="request-1",
    message_id="id-1",
    timestamp=PRODUCED_MS // 1000,
    headers={"region": "eu", "number": 7, "table": {"list": [True, "text"]}},
)
# The key of a binding that matches `orders.eu`, for each type of exchange.
KEYS = {
    "direct": "orders.eu",
    "topic": "orders.*",
    "fanout": "",
    "headers": "",
    "x-consistent-hash": "1",
}
USER_PROPERTIES = [("unit", "celsius"), ("unit", "again")]


def member(protocol: str, group: str) -> Consumer:
    settings = {"group.id": group, "group.protocol": protocol, "enable.auto.commit": False}
    consumer = Consumer(KAFKA | settings | {"auto.offset.reset": "earliest"})
    consumer.subscribe(["records"])
    return consumer


def finish(futures: dict[Any, Any]) -> None:
    for future in futures.values():
        future.result(LIMIT_SECONDS)


def write_kafka() -> None:
    admin = AdminClient(KAFKA)
    finish(admin.create_topics([NewTopic("records", 1, config={"retention.ms": "-1"})]))
    finish(admin.create_partitions([NewPartitions("records", 2)]))
    for codec, batch in BATCHES.items():
        settings = {"compression.type": codec, "enable.idempotence": True, "linger.ms": 1000}
        producer = Producer(KAFKA | settings)
        # Otherwise the first record would be a batch of its own.
        producer.list_topics("records", LIMIT_SECONDS)
        for value in batch:
            producer.produce("records", value, b"\xff", 0, timestamp=PRODUCED_MS, headers=HEADERS)
        expect(producer.flush(LIMIT_SECONDS), 0)
    for protocol, cursor in CURSORS.items():
        for group in [protocol, "deleted"]:
            consumer = member(protocol, group)
            expect(len(consumer.consume(cursor, LIMIT_SECONDS)), cursor)
            offsets = [TopicPartition("records", 0, cursor, "a note")]
            consumer.commit(offsets=offsets, asynchronous=False)
            consumer.close()
        finish(admin.delete_consumer_groups(["deleted"]))


def read_kafka() -> None:
    for protocol, cursor in CURSORS.items():
        consumer = member(protocol, protocol)
        records = consumer.consume(len(RECORDS) - cursor, LIMIT_SECONDS)
        expect([(it.offset(), it.value()) for it in records], list(enumerate(RECORDS))[cursor:])
        for it in records:
            expect((it.key(), it.headers(), it.timestamp()[1]), (b"\xff", HEADERS, PRODUCED_MS))
        consumer.close()


def amqp_channel() -> Any:
    channel = pika.BlockingConnection(pika.ConnectionParameters(HOST, AMQP_PORT)).channel()
    channel.confirm_delivery()
    return channel


def declare(channel: Any) -> None:
    """A broker refuses these declarations if it has stored other ones."""
    channel.exchange_declare("entrance", "fanout", durable=True)
    for kind in KEYS:
        channel.exchange_declare(kind, kind, durable=True, internal=True)
        channel.queue_declare(f"by-{kind}", durable=True, arguments={"x-max-priority": 3})
    dies = {"x-dead-letter-exchange": "amq.direct", "x-dead-letter-routing-key": "dead"}
    channel.queue_declare("rejecting", durable=True, arguments=dies | {"x-max-length": 10})
    channel.queue_declare("rejected", durable=True, arguments={"x-queue-type": "quorum"})


def take(channel: Any, name: str, count: int) -> list[Any]:
    deliveries = channel.consume(name, inactivity_timeout=LIMIT_SECONDS)
    taken = [next(deliveries) for _ in range(count)]
    channel.cancel()
    return taken


def write_amqp() -> None:
    channel = amqp_channel()
    declare(channel)
    for kind, key in KEYS.items():
        channel.exchange_bind(kind, "entrance")
        conditions = {"x-match": "all", "number": 7} if kind == "headers" else None
        channel.queue_bind(f"by-{kind}", kind, key, conditions)
    channel.basic_publish("entrance", "orders.eu", b"old", PROPERTIES)

    # The first dead letter has no route.
    for body in [b"dropped", b"dead"]:
        channel.basic_publish("", "rejecting", body, PROPERTIES)
        channel.basic_reject(take(channel, "rejecting", 1)[0][0].delivery_tag, requeue=False)
        channel.connection.sleep(1)
        channel.queue_bind("rejected", "amq.direct", "dead")

    for _use in range(2):
        channel.queue_declare("unused", arguments={"x-expires": DAY_SECONDS * 1000})
        channel.connection.sleep(1)
    channel.exchange_declare("passing", auto_delete=True)
    channel.queue_declare("passing", auto_delete=True)
    channel.queue_bind("passing", "passing")
    channel.queue_declare("exclusive", durable=True, exclusive=True)
    for name in ["passing", "exclusive", "unused"]:
        channel.basic_publish("", name, b"goes with its queue", PROPERTIES)
        take(channel, name, 1)
    channel.exchange_declare("deleted")
    channel.exchange_delete("deleted")
    channel.queue_declare("readings", durable=True)
    channel.queue_bind("readings", "amq.topic", "readings.#")
    channel.connection.close()


def read_amqp() -> None:
    channel = amqp_channel()
    declare(channel)
    channel.basic_publish("entrance", "orders.eu", b"new", PROPERTIES)
    for kind in KEYS:
        taken = take(channel, f"by-{kind}", 2)
        expect([body for _, _, body in taken], [b"old", b"new"])
        for method, properties, _ in taken:
            expect((method.exchange, method.routing_key), ("entrance", "orders.eu"))
            expect(properties, PROPERTIES)
    [(_, properties, body)] = take(channel, "rejected", 1)
    deaths = [(it["queue"], it["reason"], it["count"]) for it in properties.headers["x-death"]]
    expect((body, deaths), (b"dead", [("rejecting", "rejected", 1)]))
    channel.connection.close()


class Device:
    """A connected client of MQTT 5. Its session lasts if it has a name."""

    def __init__(self, name: str = "", *, will_delay: int | None = None) -> None:
        self.replies: queue.Queue[Any] = queue.Queue()
        self.messages: queue.Queue[Any] = queue.Queue()
        api = mqtt.CallbackAPIVersion.VERSION2
        self.client = mqtt.Client(api, name, protocol=mqtt.MQTTv5, reconnect_on_failure=False)
        self.client.on_connect = lambda _c, _u, flags, code, _p: self.replies.put((flags, code))
        self.client.on_subscribe = lambda _c, _u, _m, codes, _p: self.replies.put(codes)
        self.client.on_unsubscribe = self.client.on_subscribe
        self.client.on_message = lambda _c, _u, message: self.messages.put(message)
        if will_delay is not None:
            will = Properties(PacketTypes.WILLMESSAGE)
            will.WillDelayInterval = will_delay
            self.client.will_set(f"wills/{name}", b"gone", 1, properties=will)
        session = Properties(PacketTypes.CONNECT)
        session.SessionExpiryInterval = 7 * DAY_SECONDS if name else 0
        self.client.connect(HOST, MQTT_PORT, clean_start=not name, properties=session)
        self.client.loop_start()
        flags, code = self.replies.get(timeout=LIMIT_SECONDS)
        expect(code, 0)
        self.has_session = flags.session_present

    def subscribe(self, topic: str, qos: int) -> None:
        self.client.subscribe(topic, qos)
        expect(self.replies.get(timeout=LIMIT_SECONDS), [qos])

    def unsubscribe(self, topic: str) -> None:
        self.client.unsubscribe(topic)
        expect(self.replies.get(timeout=LIMIT_SECONDS), [0])

    def publish(self, topic: str, payload: bytes, qos: int, *, retain: bool = False) -> None:
        properties = Properties(PacketTypes.PUBLISH)
        properties.UserProperty = USER_PROPERTIES
        sent = self.client.publish(topic, payload, qos, retain, properties)
        sent.wait_for_publish(LIMIT_SECONDS)
        assert sent.is_published()

    def take(self) -> Any:
        return self.messages.get(timeout=LIMIT_SECONDS)

    def leave(self) -> None:
        self.client.disconnect()
        self.client.loop_stop()

    def vanish(self) -> None:
        self.client.socket().shutdown(socket.SHUT_RDWR)
        self.client.loop_stop()


def write_mqtt() -> None:
    lasting, worker, other = Device("lasting"), Device("worker"), Device()
    lasting.subscribe("readings/#", 2)
    worker.subscribe("$share/workers/jobs/+", 1)
    other.publish("readings/a", b"taken", 2)
    expect(lasting.take().payload, b"taken")
    for topic in ["unwanted/#", "$share/unwanted/jobs/+"]:
        lasting.subscribe(topic, 1)
        lasting.unsubscribe(topic)
    lasting.leave()
    worker.leave()
    for qos in [1, 2]:
        other.publish("readings/a", b"waits", qos)
    other.publish("jobs/a", b"job", 1)
    for topic, payload in [("door", b"shut"), ("door", b"open"), ("lamp", b"on"), ("lamp", b"")]:
        other.publish(f"state/{topic}", payload, 1, retain=True)
    other.subscribe("wills/#", 1)
    Device("late", will_delay=DAY_SECONDS).vanish()
    Device("prompt", will_delay=0).vanish()
    expect(other.take().topic, "wills/prompt")
    other.leave()


def read_mqtt() -> None:
    lasting, worker, other = Device("lasting"), Device("worker"), Device()
    assert lasting.has_session and worker.has_session
    other.publish("readings/a", b"new", 2)
    for wanted in [(b"waits", 1), (b"waits", 2), (b"new", 2)]:
        message = lasting.take()
        expect((message.payload, message.qos), wanted)
        expect(message.properties.UserProperty, USER_PROPERTIES)
    expect(worker.take().payload, b"job")
    other.subscribe("state/#", 1)
    retained = other.take()
    expect((retained.topic, retained.payload, retained.retain), ("state/door", b"open", True))
    for device in [lasting, worker, other]:
        device.leave()


STEPS = {
    "write": [write_kafka, write_amqp, write_mqtt],
    "read": [read_kafka, read_amqp, read_mqtt],
}

if __name__ == "__main__":
    for step in STEPS[VERB]:
        step()
