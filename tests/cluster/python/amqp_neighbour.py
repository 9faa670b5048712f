"""Answers the request of a gRPC client, with pika: python3 amqp_neighbour.py PORT

The rest needs Millrace: queues from YAML, a delayed exchange, and arguments that it refuses.
"""

import sys
import time
from collections.abc import Callable
from typing import Any

import pika
from pika import BasicProperties as Properties
from pika.exceptions import ChannelClosedByBroker, ConnectionClosedByBroker


def connect() -> Any:
    return pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", int(sys.argv[1])))


def refusal(call: Callable[[Any], object]) -> int:
    try:
        call(connect().channel())
    except (ChannelClosedByBroker, ConnectionClosedByBroker) as error:
        return int(error.reply_code)
    raise AssertionError("not refused")


channel = connect().channel()
channel.confirm_delivery()
channel.queue_declare("orders", durable=True)
method, got, body = next(channel.consume("orders"))
assert (body, method.routing_key, got.delivery_mode) == (b"from gRPC", "order.placed", 2)
assert (got.correlation_id, got.reply_to) == ("c-1", "results"), got
assert got.headers == {"count": 7, "x-key": "k"}, got
channel.basic_reject(method.delivery_tag, requeue=False)
channel.cancel()
_, dead, _ = next(channel.consume("orders--dead", auto_ack=True))
assert [(it["queue"], it["reason"]) for it in dead.headers["x-death"]] == [("orders", "rejected")]
channel.cancel()
headers = {"tags": ["a"], "x-key": "k-2"}
sent = Properties("text/plain", headers=headers, priority=3, reply_to="orders", timestamp=1000)
channel.basic_publish("", got.reply_to, "from pika", sent)

channel.exchange_declare("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
channel.queue_bind(own := channel.queue_declare("", exclusive=True).method.queue, "later")
began = time.monotonic()
channel.basic_publish("later", "", "delayed", Properties(headers={"x-delay": 500}))
assert next(channel.consume(own))[2] == b"delayed" and time.monotonic() - began > 0.45

assert refusal(lambda it: it.queue_delete("orders")) == 405
assert refusal(lambda it: it.queue_delete("orders--dead")) == 405
assert refusal(lambda it: it.queue_declare("orders", arguments={"x-max-length": 1})) == 406
assert refusal(lambda it: it.queue_declare("new", arguments={"x-max-length": 0})) == 540
print("all good")
