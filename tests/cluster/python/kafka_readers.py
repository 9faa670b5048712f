"""Groups of librdkafka with its default `auto.offset.reset`: python3 kafka_readers.py BROKERS

Each line names a `group`, which reads the topic `shop/events` up to the value `until`. With
`leaves`, its member then commits and closes. The answer is whether the value has come.
"""

import json
import sys
import time
from typing import Any

from confluent_kafka import Consumer, TopicPartition

TOPIC = "shop/events"
SETTINGS: dict[str, Any] = {
    "bootstrap.servers": sys.argv[1],
    "enable.metrics.push": False,
    "log_level": 0,
    "reconnect.backoff.max.ms": 500,
    "heartbeat.interval.ms": 500,
}
LIMIT_SECONDS = 60


def join(group: str, *, is_new: bool) -> Consumer:
    consumer = Consumer(SETTINGS | {"group.id": group})
    if is_new:
        consumer.commit(offsets=[TopicPartition(TOPIC, 0, 0)], asynchronous=False)
    consumer.subscribe([TOPIC])
    return consumer


def reaches(consumer: Consumer, value: bytes) -> bool:
    end = time.monotonic() + LIMIT_SECONDS
    while time.monotonic() < end:
        record = consumer.poll(0.2)
        if record is not None and record.value() == value:
            return True
    return False


def main() -> None:
    members: dict[str, Consumer | None] = {}
    for line in sys.stdin:
        command = json.loads(line)
        group = command["group"]
        consumer = members.get(group)
        if consumer is None:
            consumer = members[group] = join(group, is_new=group not in members)
        has_come = reaches(consumer, command["until"].encode())
        if command["leaves"]:
            consumer.close()
            members[group] = None
        print(json.dumps(has_come), flush=True)


if __name__ == "__main__":
    main()
