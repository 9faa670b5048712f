"""Requests of paho-mqtt to workers of other protocols: python3 mqtt_requests.py MQTT_PORT AMQP_PORT

The worker for the topic `ask/pika` runs here, and the one for `ask/grpc` in the test.
"""

import queue
import sys
import threading
from typing import Any, Literal

import paho.mqtt.client as mqtt
import pika
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

LIMIT_SECONDS = 60


def work() -> None:
    """The server of RabbitMQ's tutorial about RPC."""

    def on_request(channel: Any, method: Any, properties: Any, body: bytes) -> None:
        reply = pika.BasicProperties(correlation_id=properties.correlation_id)
        channel.basic_publish("", properties.reply_to, b"pika: " + body, reply)
        channel.basic_ack(method.delivery_tag)

    parameters = pika.ConnectionParameters("127.0.0.1", int(sys.argv[2]))
    channel = pika.BlockingConnection(parameters).channel()
    channel.basic_consume("for-pika", on_request)
    channel.start_consuming()


def ask(transport: Literal["tcp", "websockets"], correlation: bytes) -> None:
    events: queue.Queue[Any] = queue.Queue()
    replies = f"replies/{transport}/10.0.0.1"
    version = mqtt.CallbackAPIVersion.VERSION2
    client = mqtt.Client(version, protocol=mqtt.MQTTv5, transport=transport)
    client.on_connect = lambda *_: client.subscribe(replies, 1)
    client.on_subscribe = lambda _c, _u, _m, codes, _p: events.put(codes)
    client.on_message = lambda _c, _u, message: events.put(message)
    client.connect("127.0.0.1", int(sys.argv[1]))
    client.loop_start()
    assert events.get(timeout=LIMIT_SECONDS) == [1]
    for worker in ("pika", "grpc"):
        properties = Properties(PacketTypes.PUBLISH)
        properties.ResponseTopic, properties.CorrelationData = replies, correlation
        client.publish(f"ask/{worker}", transport, 1, properties=properties)
        reply = events.get(timeout=LIMIT_SECONDS)
        found = (reply.topic, reply.payload.decode(), reply.properties.CorrelationData)
        assert found == (replies, f"{worker}: {transport}", correlation), found
    client.disconnect()


if __name__ == "__main__":
    threading.Thread(target=work, daemon=True).start()
    ask("tcp", b"request-1")
    ask("websockets", b"\x00\xff no text")
    print("all good")
