"""The two ends of a chain of workers: python3 kafka_chain.py BROKERS produce|check COUNT"""

import sys
from collections import Counter
from typing import Any

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

SETTINGS: dict[str, Any] = {"bootstrap.servers": sys.argv[1], "enable.metrics.push": False}
NUMBERS = [str(number).encode() for number in range(int(sys.argv[3]))]
LIMIT_SECONDS = 50


def produce() -> None:
    producer = Producer(SETTINGS | {"enable.idempotence": True, "queue.buffering.max.messages": 0})
    for number in NUMBERS:
        producer.produce("input", number, number)
    assert producer.flush(LIMIT_SECONDS) == 0


def check() -> None:
    consumer = Consumer(SETTINGS | {"group.id": "check", "enable.partition.eof": True})
    consumer.assign([TopicPartition("output", 0, 0)])
    results: Counter[Any] = Counter()
    while True:
        record = consumer.poll(LIMIT_SECONDS)
        assert record is not None, "the end of the topic does not come"
        if error := record.error():
            assert error.code() == KafkaError._PARTITION_EOF, error
            break
        results[record.value()] += 1
    consumer.close()
    results.subtract(NUMBERS)
    assert not any(results.values()), f"repeated: {+results}, lost: {-results}"


if __name__ == "__main__":
    {"produce": produce, "check": check}[sys.argv[2]]()
    print("all good")
