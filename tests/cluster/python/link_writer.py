"""Writes transactions to `events` and `prices` until a line arrives, and aborts every third.

Prints the number of each committed one. The argument is the list of brokers.
"""

import itertools
import select
import sys

from confluent_kafka import KafkaException, Producer

RECORDS = 20
PAUSE_SECONDS = 0.05


def main() -> None:
    """Ends with no transaction open."""
    producer = Producer(
        {
            "bootstrap.servers": sys.argv[1],
            "transactional.id": "writer",
            "compression.type": "lz4",
            "enable.metrics.push": False,
            "log_level": 2,
        }
    )
    producer.init_transactions()
    for number in itertools.count():
        if select.select([sys.stdin], [], [], PAUSE_SECONDS)[0]:
            return
        fate = "committed" if number % 3 else "aborted"
        producer.begin_transaction()
        try:
            for topic, key in itertools.product(["events", "prices"], range(RECORDS)):
                producer.produce(topic, f"{fate} {number}", str(key))
            producer.flush()
            if fate == "committed":
                producer.commit_transaction()
                print(number, flush=True)
                continue
        except KafkaException as failure:
            if not failure.args[0].txn_requires_abort():
                raise
        producer.abort_transaction()


if __name__ == "__main__":
    main()
