"""A group of librdkafka across a backup: python3 backup_kafka.py before|after PORT ROUND

Before the backup, the group commits in the middle of a compressed batch. After the restore, it gets
exactly the rest, and then a new record.
"""

import sys
from typing import Any

from confluent_kafka import Consumer, Message, Producer

HALF, PORT, ROUND = sys.argv[1:4]
TOPIC = "records"
COMMON: dict[str, Any] = {"bootstrap.servers": f"127.0.0.1:{PORT}", "enable.metrics.push": False}
MEMBER: dict[str, Any] = {
    "group.id": "readers",
    "auto.offset.reset": "earliest",
    "enable.auto.commit": False,
}
VALUES = [str(number).encode() * 50 for number in range(40)]
COMMITTED = 1 + int(ROUND) % 30
LIMIT_SECONDS = 120


def produce(values: list[bytes]) -> None:
    producer = Producer(COMMON | {"compression.type": "zstd", "linger.ms": 100})
    for value in values:
        producer.produce(TOPIC, value, partition=0)
    assert producer.flush(LIMIT_SECONDS) == 0


def take(consumer: Consumer, wanted: list[bytes]) -> list[Message]:
    records: list[Message] = consumer.consume(len(wanted), LIMIT_SECONDS)
    found = [record.value() for record in records]
    assert found == wanted, found
    return records


def main() -> None:
    consumer = Consumer(COMMON | MEMBER)
    consumer.subscribe([TOPIC])
    if HALF == "before":
        produce(VALUES)
        consumer.commit(take(consumer, VALUES)[COMMITTED - 1], asynchronous=False)
    else:
        assert take(consumer, VALUES[COMMITTED:])[0].offset() == COMMITTED
        produce([b"new"])
        take(consumer, [b"new"])
    consumer.close()


if __name__ == "__main__":
    main()
