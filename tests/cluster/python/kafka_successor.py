"""A consumer of librdkafka dies with a batch: python3 kafka_successor.py BROKERS TOPIC

It has committed the first half. Its successor gets exactly the second one.
"""

import os
import subprocess
import sys
from typing import Any

from confluent_kafka import Consumer, Message, Producer

BROKERS, TOPIC = sys.argv[1:3]
COMMON: dict[str, Any] = {"bootstrap.servers": BROKERS, "enable.metrics.push": False}
MEMBER: dict[str, Any] = {
    "group.id": TOPIC,
    "auto.offset.reset": "earliest",
    "enable.auto.commit": False,
    "session.timeout.ms": 6000,
    "heartbeat.interval.ms": 500,
}
VALUES = [str(number).encode() * 50 for number in range(10)]
HALF = len(VALUES) // 2


def take(wanted: list[bytes]) -> tuple[Consumer, list[Message]]:
    consumer = Consumer(COMMON | MEMBER)
    consumer.subscribe([TOPIC])
    records = consumer.consume(len(wanted), 120)
    assert [record.value() for record in records] == wanted, records
    return consumer, records


def die() -> None:
    consumer, records = take(VALUES)
    consumer.commit(records[HALF - 1], asynchronous=False)
    # The process ends without leaving its group.
    os._exit(0)


def main() -> None:
    producer = Producer(COMMON | {"compression.type": "zstd", "linger.ms": 500})
    for value in VALUES:
        producer.produce(TOPIC, value, partition=0)
    assert producer.flush(120) == 0
    subprocess.run([sys.executable, *sys.argv, "die"], check=True)
    successor, _ = take(VALUES[HALF:])
    successor.close()
    print("all good")


if __name__ == "__main__":
    if sys.argv[3:] == ["die"]:
        die()
    main()
