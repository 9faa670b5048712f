"""Work for the web page to show: python3 kafka_member.py BROKERS TOKEN_FILE TOPIC GROUP CLIENT_ID

librdkafka produces 20 records a second, and reads them as a member of a group, until it is killed.
"""

import itertools
import json
import sys
import time
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, Producer

BROKERS, TOKEN_FILE, TOPIC, GROUP, CLIENT_ID = sys.argv[1:]
PAUSE_SECONDS = 0.25
BATCH = 5


def token(_config: str) -> tuple[str, float]:
    return Path(TOKEN_FILE).read_text(), time.time() + 3600


def main() -> None:
    common: dict[str, Any] = {
        "bootstrap.servers": BROKERS,
        "client.id": CLIENT_ID,
        "enable.metrics.push": False,
        "log_level": 2,
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "OAUTHBEARER",
        "oauth_cb": token,
    }
    producer = Producer(common | {"enable.idempotence": True})
    consumer = Consumer(common | {"group.id": GROUP, "auto.offset.reset": "earliest"})
    consumer.subscribe([TOPIC])
    for number in itertools.count():
        order = {"order": number, "items": ["tea", "kettle"], "total": 42.5}
        producer.produce(TOPIC, json.dumps(order), f"customer-{number % 50}")
        if number % BATCH == 0:
            producer.poll(0)
            consumer.consume(1000, PAUSE_SECONDS)


if __name__ == "__main__":
    main()
