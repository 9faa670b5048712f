"""A publisher or a consumer: client.py SYSTEM ROLE ADDRESS NAME. See run.py."""

import asyncio
import itertools
import sys
from typing import Any

import kafka
import pika
from millrace_client import Client

ROUND = 1000
PAYLOAD = b"x" * 1024
# For Kafka, as franz-go has it by default: the broker syncs each batch.
BATCH_BYTES = 1_000_000
SYSTEM, ROLE, ADDRESS, NAME = sys.argv[1:]
COUNT = itertools.count(1)


def took(payload: bytes) -> None:
    """Counts a message, and reports each full round."""
    assert len(payload) == len(PAYLOAD)
    if next(COUNT) % ROUND == 0:
        print(flush=True)


async def with_millrace() -> None:
    """Uses the project's client."""
    async with Client(f"http://{ADDRESS}") as client:
        if ROLE == "consume":
            async for delivery in client.consume(f"queue/{NAME}"):
                took(delivery.payload)
                delivery.accept()
            return
        publisher = client.publisher(f"queue/{NAME}")
        for _line in sys.stdin:
            for _ in range(ROUND):
                await publisher.send(PAYLOAD)
            await publisher.flush()


def consume_with_pika(channel: Any) -> None:
    """Acknowledges each message."""
    channel.basic_qos(prefetch_count=ROUND)

    def handle(_channel: Any, delivery: Any, _properties: Any, payload: bytes) -> None:
        took(payload)
        channel.basic_ack(delivery.delivery_tag)

    channel.basic_consume(NAME, handle)


def publish_with_pika(channel: Any) -> None:
    """Sends the next round when the last message is confirmed."""
    persistent = pika.BasicProperties(delivery_mode=2)
    sent = 0

    def send(_frame: Any) -> None:
        nonlocal sent
        if not sys.stdin.readline():
            sys.exit()
        for _ in range(ROUND):
            channel.basic_publish("", NAME, PAYLOAD, persistent)
        sent += ROUND

    def confirmed(frame: Any) -> None:
        assert isinstance(frame.method, pika.spec.Basic.Ack)
        if frame.method.delivery_tag == sent:
            send(frame)

    channel.confirm_delivery(confirmed, callback=send)


def with_kafka() -> None:
    """Uses kafka-python."""
    if ROLE == "consume":
        options = {"bootstrap_servers": ADDRESS, "group_id": NAME, "auto_offset_reset": "earliest"}
        for record in kafka.KafkaConsumer(NAME, **options):
            took(record.value)
        return
    producer = kafka.KafkaProducer(bootstrap_servers=ADDRESS, acks="all", batch_size=BATCH_BYTES)
    for _line in sys.stdin:
        results = [producer.send(NAME, PAYLOAD) for _ in range(ROUND)]
        producer.flush()
        assert all(result.succeeded() for result in results)


if SYSTEM == "millrace":
    asyncio.run(with_millrace())
elif SYSTEM == "kafka":
    with_kafka()
else:
    # A blocking connection would wait for each single confirmation.
    use = consume_with_pika if ROLE == "consume" else publish_with_pika
    pika.SelectConnection(
        pika.URLParameters(f"amqp://{ADDRESS}"),
        lambda connection: connection.channel(on_open_callback=use),
    ).ioloop.start()
