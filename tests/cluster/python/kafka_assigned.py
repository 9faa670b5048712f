"""Consumers of librdkafka with `group.protocol=consumer`: python3 kafka_assigned.py BROKER TOPIC

Two members share the partitions of a pattern's topics, while these grow and appear. A static member
returns to its partitions. Each record is read once.
"""

import sys
import time
from collections.abc import Callable
from typing import Any

from confluent_kafka import Consumer, KafkaError, Producer
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewPartitions, NewTopic

BROKER, TOPIC = sys.argv[1:3]
LIMIT_SECONDS = 120
COMMON: dict[str, Any] = {"bootstrap.servers": BROKER, "enable.metrics.push": False}
GROUP: dict[str, Any] = {
    "group.id": TOPIC,
    "group.protocol": "consumer",
    "auto.offset.reset": "earliest",
    "topic.metadata.refresh.interval.ms": 1000,
}

Place = tuple[str, int]

admin = AdminClient(COMMON)
producer = Producer(COMMON | {"topic.metadata.refresh.interval.ms": 500})
members: list[Consumer] = []
sent: list[bytes] = []
read: list[bytes] = []


def join(instance: str | None = None) -> Consumer:
    member = Consumer(COMMON | GROUP | ({"group.instance.id": instance} if instance else {}))
    member.subscribe([f"^{TOPIC}.*"])
    members.append(member)
    return member


def leave(member: Consumer) -> None:
    members.remove(member)
    member.close()


def owned(member: Consumer) -> set[Place]:
    return {(one.topic, one.partition) for one in member.assignment()}


def until(what: str, holds: Callable[[], bool]) -> None:
    end = time.monotonic() + LIMIT_SECONDS
    while not holds():
        assert time.monotonic() < end, f"{what}: {[owned(member) for member in members]}"
        for member in members:
            for message in member.consume(100, 0.02):
                error = message.error()
                # A partition can be assigned before the client's metadata has it.
                assert error is None or error.code() == KafkaError._UNKNOWN_PARTITION, error
                read.extend([] if error else [message.value() or b""])
        places = [place for member in members for place in owned(member)]
        assert len(places) == len(set(places)), f"a partition has two owners: {places}"


def shares(*counts: int) -> None:
    """Waits for these numbers of partitions, and then for one more record in each."""
    until(f"shares of {counts}", lambda: [len(owned(one)) for one in members] == list(counts))
    for topic, partition in set().union(*map(owned, members)):
        producer.list_topics(topic, LIMIT_SECONDS)
        sent.append(str(len(sent)).encode())
        producer.produce(topic, sent[-1], partition=partition)
    assert producer.flush(LIMIT_SECONDS) == 0
    until("all records", lambda: len(read) >= len(sent))


def main() -> None:
    admin.create_topics([NewTopic(TOPIC, 4)])[TOPIC].result()
    first = join()
    shares(4)
    second = join("pod-0")
    shares(2, 2)
    kept = owned(first)

    admin.create_partitions([NewPartitions(TOPIC, 6)])[TOPIC].result()
    shares(3, 3)
    admin.create_topics([NewTopic(f"{TOPIC}-late", 2)])[f"{TOPIC}-late"].result()
    shares(4, 4)
    assert kept <= owned(first), kept

    kept = owned(second)
    leave(second)
    second = join("pod-0")
    shares(4, 4)
    assert owned(second) == kept, kept
    described = admin.describe_consumer_groups([TOPIC])[TOPIC].result()
    assert [len(one.assignment.topic_partitions) for one in described.members] == [4, 4]

    leave(first)
    shares(8)
    leave(second)
    assert sorted(read) == sorted(sent), read
    print("all good")


if __name__ == "__main__":
    main()
