"""Writes and reads transactions in Kafka's old protocol: kafka_history.py BROKERS NAME.

Transaction N writes `NAME-N` to each partition of `events`, and the offset N for the group NAME.
The writer stops at a line on stdin, and leaves one transaction to its time limit. The lines on
stdout are for the checker in `kafka_transactions.rs`.
"""

import os
import select
import sys
import threading
import traceback
from collections.abc import Callable
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

BROKERS, NAME = sys.argv[1:]
TOPIC, PARTITIONS = "events", range(4)
PATIENCE_SECONDS = 90
SETTINGS: dict[str, Any] = {
    "bootstrap.servers": BROKERS,
    "enable.metrics.push": False,
    "log_level": 2,
    "reconnect.backoff.max.ms": 500,
    "topic.metadata.refresh.interval.ms": 2000,
}


def say(*words: object) -> None:
    os.write(1, (" ".join(map(str, words)) + "\n").encode())


def patiently(call: Callable[[], Any]) -> Any:
    """Repeats a call until it succeeds. The checker has the time limit."""
    while True:
        try:
            return call()
        except KafkaException as failure:
            print(NAME, failure, file=sys.stderr)


def new_producer(timeout_ms: int = 20_000) -> Producer:
    own = {"transactional.id": NAME, "transaction.timeout.ms": timeout_ms}
    producer = Producer({**SETTINGS, **own, "socket.timeout.ms": min(timeout_ms, 5000)})
    producer.list_topics(TOPIC, PATIENCE_SECONDS)
    producer.init_transactions(PATIENCE_SECONDS)
    return producer


def new_consumer() -> Consumer:
    own = {"group.id": NAME, "enable.auto.commit": False, "auto.offset.reset": "error"}
    return Consumer({**SETTINGS, **own, "enable.partition.eof": True, "socket.timeout.ms": 5000})


def transact(producer: Producer, group: Consumer, number: int, wanted: str) -> str:
    outcome = "abandoned"
    try:
        producer.begin_transaction()
        for partition in PARTITIONS:
            producer.produce(TOPIC, f"{NAME}-{number}".encode(), partition=partition)
        cursor, member = [TopicPartition(TOPIC, 0, number)], group.consumer_group_metadata()
        producer.send_offsets_to_transaction(cursor, member, PATIENCE_SECONDS)
        producer.flush(PATIENCE_SECONDS)
        if wanted == "aborted":
            producer.abort_transaction(PATIENCE_SECONDS)
        elif wanted == "committed":
            outcome = "unknown"
            producer.commit_transaction(PATIENCE_SECONDS)
    except (KafkaException, SystemError) as failure:
        print(NAME, number, failure, file=sys.stderr)
        return outcome
    return wanted


def committed(group: Consumer) -> int:
    (found,) = group.committed([TopicPartition(TOPIC, 0)], 5)
    if found.error:
        raise KafkaException(found.error)
    return max(int(found.offset), 0)


def write() -> None:
    producer, group, number = patiently(new_producer), new_consumer(), 1
    while not select.select([sys.stdin], [], [], 0)[0]:
        wanted = "aborted" if number % 3 == 0 else "committed" if number % 7 else "abandoned"
        outcome = transact(producer, group, number, wanted)
        if outcome in ("unknown", "abandoned"):
            producer = patiently(new_producer)
        say(outcome, number, patiently(lambda: committed(group)))
        number += 1
    outcome = transact(patiently(lambda: new_producer(2000)), group, number, "abandoned")
    say(outcome, number, patiently(lambda: committed(group)))
    say("stopped")


def read() -> None:
    reader = new_consumer()
    reader.assign([TopicPartition(TOPIC, partition, 0) for partition in PARTITIONS])
    while True:
        if (one := reader.poll(1)) is None:
            continue
        if (error := one.error()) is None:
            say("read", one.partition(), one.offset(), (one.value() or b"").decode())
        elif error.code() == KafkaError._PARTITION_EOF:
            say("at", one.partition(), one.offset())
        else:
            print(NAME, error, file=sys.stderr)


def fail(failure: threading.ExceptHookArgs) -> None:
    traceback.print_exception(failure.exc_value)
    os._exit(1)


if __name__ == "__main__":
    threading.excepthook = fail
    threading.Thread(target=write, daemon=True).start()
    read()
