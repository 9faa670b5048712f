"""Producers and a consumer group of librdkafka on one topic: python3 kafka_load.py BROKERS TOPIC

They work all the time. The line `"progress"` on stdin is answered once more records have gone
through each partition. The line `"end"` is answered if every record was read at the offset that
its producer was told, in order and once, and the group's offsets are at the ends.
"""

import select
import sys
from collections import Counter
from typing import Any

from confluent_kafka import Consumer, KafkaError, Message, Producer, TopicPartition

BROKERS, TOPIC = sys.argv[1:3]
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
PARTITIONS = range(4)
AHEAD_MAX = 400
PROGRESS = 150
HEADERS: list[tuple[str, str | bytes | None]] = [("a", b"1"), ("b", None), ("a", b"\xff")]
COMMON: dict[str, Any] = {"bootstrap.servers": BROKERS, "enable.metrics.push": False}

Place = tuple[int | None, int | None]

producers = {
    codec: Producer(COMMON | {"enable.idempotence": True, "compression.type": codec})
    for codec in CODECS
}
consumer = Consumer(COMMON | {"group.id": "readers", "auto.offset.reset": "earliest"})
acknowledged: dict[Place, bytes | None] = {}
read: dict[Place, bytes | None] = {}
sent: Counter[int] = Counter()
arrived: Counter[int | None] = Counter()


def note(error: KafkaError | None, message: Message) -> None:
    assert error is None, error
    acknowledged[message.partition(), message.offset()] = message.value()


def produce() -> None:
    for partition in PARTITIONS:
        if sent[partition] < arrived[partition] + AHEAD_MAX:
            for codec, producer in producers.items():
                value = f"{codec} {partition} {sent[partition]:09} {'x' * 200}"
                producer.produce(TOPIC, value, None, partition, on_delivery=note, headers=HEADERS)
                sent[partition] += 1


def consume() -> None:
    for producer in producers.values():
        producer.poll(0)
    for message in consumer.consume(1000, 0.005):
        assert message.error() is None, message.error()
        assert message.headers() == HEADERS, message.headers()
        place = (message.partition(), message.offset())
        arrived[message.partition()] += place not in read
        assert read.setdefault(place, message.value()) == message.value(), place


def check() -> None:
    while len(acknowledged) < sent.total() or acknowledged.keys() - read.keys():
        consume()
    assert read == acknowledged
    for codec in CODECS:
        for partition in PARTITIONS:
            values = [read[partition, offset] or b"" for offset in range(sent[partition])]
            own = [value for value in values if value.startswith(codec.encode())]
            assert own == sorted(set(own)), f"{codec} is out of order in {partition}"
    ends = [TopicPartition(TOPIC, partition, sent[partition]) for partition in PARTITIONS]
    consumer.commit(offsets=ends, asynchronous=False)
    committed = consumer.committed([TopicPartition(TOPIC, one) for one in PARTITIONS])
    assert [one.offset for one in committed] == [one.offset for one in ends], committed


def main() -> None:
    consumer.subscribe([TOPIC])
    while True:
        while not select.select([sys.stdin], [], [], 0)[0]:
            produce()
            consume()
        if "progress" not in sys.stdin.readline():
            break
        wanted = {partition: sent[partition] + PROGRESS for partition in PARTITIONS}
        while any(arrived[partition] < count for partition, count in wanted.items()):
            produce()
            consume()
        print("done", flush=True)
    check()
    print("done", flush=True)


if __name__ == "__main__":
    main()
