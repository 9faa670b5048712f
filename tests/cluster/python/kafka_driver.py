"""The producer of the test kit's scenarios: python3 kafka_driver.py BROKERS [TOKEN_FILE]

The command `publish` is described in tests/kit/src/fronts/subprocess.rs. The client is librdkafka.
"""

import json
import sys
import time
from functools import cache, partial
from pathlib import Path
from typing import Any

from confluent_kafka import KafkaError, Message, Producer

Json = dict[str, Any]

LOGIN_REFUSED = "_AUTHENTICATION"
errors: set[str] = set()


def token(_config: str) -> tuple[str, float]:
    return Path(sys.argv[2]).read_text(), time.time() + 3600


def remember(error: KafkaError) -> None:
    print(error, file=sys.stderr)
    # A broker that stops during a login has not refused it.
    if "Broker transport failure" not in error.str():
        errors.add(error.name())


@cache
def producer(queue: str) -> Producer:
    config: Json = {
        "bootstrap.servers": sys.argv[1],
        "enable.idempotence": True,
        "enable.metrics.push": False,
        "log_level": 2,
        "security.protocol": "SASL_PLAINTEXT",
        "error_cb": remember,
    }
    if len(sys.argv) > 2:
        config |= {"sasl.mechanism": "OAUTHBEARER", "oauth_cb": token}
    else:
        config |= {"sasl.mechanism": "PLAIN", "sasl.username": "any", "sasl.password": "any"}
    if queue == "jobs":
        # By default, a refusal for a quota is retried for five minutes.
        config |= {"retries": 3}
    return Producer(config)


def note(answer: Json, error: KafkaError | None, message: Message) -> None:
    if error is None:
        answer |= {"outcome": "acknowledged", "offset": message.offset()}
        return
    print(error, file=sys.stderr)
    name = LOGIN_REFUSED if LOGIN_REFUSED in errors else error.name()
    answer |= {"outcome": "unknown" if "TIMED_OUT" in name else "refused", "refusal": name}


def publish(queue: Json, messages: list[Json]) -> list[Json]:
    client, topic = producer(queue["name"]), f"{queue['namespace']}/{queue['name']}"
    answers: list[Json] = [{} for _ in messages]
    for message, answer in zip(messages, answers, strict=True):
        client.produce(topic, message["body"], message["key"], on_delivery=partial(note, answer))
    while client.flush(0.1):
        # The client tries a refused login again for ever.
        if LOGIN_REFUSED in errors:
            client.purge()
    return answers


if __name__ == "__main__":
    for line in sys.stdin:
        command = json.loads(line)
        print(json.dumps(publish(command["queue"], command["messages"])), flush=True)
