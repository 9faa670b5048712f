"""Kombu's fanout exchange, on which Celery's broadcasts rest: python3 sns_kombu.py HOST:PORT"""

import sys

from kombu import Connection, Exchange, Message, Queue

OPTIONS = {
    "is_secure": False,
    "region": "us-east-1",
    "wait_time_seconds": 1,
    "supports_fanout": True,
}
exchange = Exchange("news", type="fanout")
queues = [Queue(name, exchange) for name in ("one", "two")]
found: list[object] = []


def take(body: object, message: Message) -> None:
    found.append(body)
    message.ack()


# The second start finds topic, subscriptions and policies in place.
for start in range(2):
    with (
        Connection(f"sqs://any:any@{sys.argv[1]}", transport_options=OPTIONS) as connection,
        connection.Consumer(queues, callbacks=[take]),
    ):
        connection.Producer().publish({"start": start}, exchange=exchange)
        while found.count({"start": start}) < len(queues):
            connection.drain_events(timeout=20)
assert len(found) == 4, found
print("all good")
