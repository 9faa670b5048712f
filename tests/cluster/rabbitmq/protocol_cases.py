"""Messages go between pika and the clients of gRPC (the command line), SQS and Kafka."""

import json
import os
import subprocess
import time
from typing import Any

import boto3
from cases import LIMIT_SECONDS, TESTED, connect, name, run_functions, same, take, until
from confluent_kafka import Consumer, Producer
from pika import BasicProperties

BODY = "größe 🎉"
TRACE = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
SECONDS = int(time.time())
# The properties that have the same name for gRPC.
TEXTS = {
    "content_type": "text/plain",
    "content_encoding": "identity",
    "correlation_id": "c-1",
    "type": "placed",
    "app_id": "shop",
}
KAFKA = {"bootstrap.servers": f"{TESTED}:9092"}


def millrace(*arguments: str, line: object = None) -> str:
    command = [os.environ["MILLRACE_BIN"], *arguments, "--server", f"http://{TESTED}:7070"]
    return subprocess.check_output(
        command, input=json.dumps(line), text=True, timeout=LIMIT_SECONDS
    )


def sqs(queue: str) -> tuple[Any, str]:
    login = {"aws_access_key_id": "any", "aws_secret_access_key": "any"}
    client = boto3.client("sqs", "eu-west-1", endpoint_url=f"http://{TESTED}:9324", **login)
    return client, client.get_queue_url(QueueName=queue)["QueueUrl"]


def declared() -> tuple[Any, str]:
    channel, queue = connect(), name()
    channel.queue_declare(queue, durable=True)
    return channel, queue


def send(channel: Any, exchange: str, key: str) -> None:
    headers = {"x-key": "k", "traceparent": TRACE, "count": 7, "text": "ü", "raw": b"\xff"}
    others = {"message_id": "m-1", "reply_to": "answers", "priority": 3, "timestamp": SECONDS}
    properties = BasicProperties(headers=headers, expiration="600000", **TEXTS, **others)
    channel.basic_publish(exchange, key, BODY, properties, mandatory=True)


def has(found: dict[str, Any], expected: dict[str, Any]) -> None:
    same({field: found.get(field) for field in expected}, expected)


def from_pika_to_grpc() -> None:
    channel, queue = declared()
    channel.queue_bind(queue, "amq.topic", f"{queue}.*")
    send(channel, "amq.topic", f"{queue}.placed")
    found = json.loads(millrace("consume", f"queue/{queue}", "--count", "1", "--format", "json"))
    has(found, TEXTS | {"payload": BODY, "key": "k", "id": "m-1", "traceparent": TRACE})
    has(found, {"subject": f"{queue}.placed", "published_to": "topic/default/amq.topic"})
    has(found, {"reply_to": "queue/default/answers", "priority": 3})
    has(found["headers"], {"count": 7, "text": "ü"})
    same(found["produced_at"][:19], time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(SECONDS)))


def from_grpc_to_pika() -> None:
    channel, queue = declared()
    fields = {"payload": BODY, "key": "k", "id": "m-1", "traceparent": TRACE, "priority": 3}
    times = {"produced_at": "2020-01-01T00:00:00Z", "ttl": "10m"}
    others = {"reply_to": "queue/default/answers", "headers": {"count": 7, "flag": True}}
    millrace("publish", f"queue/{queue}", "--format", "json", line=TEXTS | fields | times | others)
    found, body = take(channel, queue)
    same(body.decode(), BODY)
    has(vars(found), TEXTS | {"message_id": "m-1", "reply_to": "answers", "priority": 3})
    has(vars(found), {"timestamp": 1577836800, "expiration": "600000", "delivery_mode": 2})
    has(found.headers, {"x-key": "k", "traceparent": TRACE, "count": 7, "flag": True})


def from_pika_to_sqs() -> None:
    channel, queue = declared()
    send(channel, "", queue)
    client, url = sqs(queue)
    wanted = {"MessageAttributeNames": ["All"], "MessageSystemAttributeNames": ["All"]}
    found = until(
        "a message", lambda: client.receive_message(QueueUrl=url, **wanted).get("Messages")
    )
    has(found[0], {"Body": BODY, "MessageId": "m-1"})
    has(found[0]["Attributes"], {"MessageGroupId": "k"})
    attributes = found[0]["MessageAttributes"]
    same(attributes["count"], {"DataType": "Number", "StringValue": "7"})
    same(attributes["text"], {"DataType": "String", "StringValue": "ü"})
    same(attributes["raw"], {"DataType": "Binary", "BinaryValue": b"\xff"})


def from_sqs_to_pika() -> None:
    channel, queue = declared()
    client, url = sqs(queue)
    attributes = {
        "count": {"DataType": "Number", "StringValue": "7"},
        "text": {"DataType": "String", "StringValue": "ü"},
        "raw": {"DataType": "Binary", "BinaryValue": b"\xff"},
    }
    sent = client.send_message(
        QueueUrl=url, MessageBody=BODY, MessageAttributes=attributes, MessageGroupId="k"
    )
    found, body = take(channel, queue)
    same((body.decode(), found.message_id), (BODY, sent["MessageId"]))
    has(found.headers, {"x-key": "k", "count": 7, "text": "ü", "raw": b"\xff"})


def from_pika_to_kafka() -> None:
    channel, topic = connect(), name()
    millrace("declare", f"topic/{topic}")
    channel.exchange_bind(topic, "amq.topic", f"{topic}.#")
    send(channel, "amq.topic", f"{topic}.placed")
    consumer = Consumer(KAFKA | {"group.id": name(), "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    found = until("a record", lambda: consumer.consume(1, 1))[0]
    consumer.close()
    same((found.key(), found.value(), found.timestamp()[1]), (b"k", BODY.encode(), SECONDS * 1000))
    headers = dict(found.headers() or [])
    has(headers, {"count": b"7", "text": "ü".encode(), "raw": b"\xff", "millrace-id": b"m-1"})
    has(headers, {"content-type": b"text/plain", "traceparent": TRACE.encode()})
    has(headers, {"millrace-subject": f"{topic}.placed".encode()})


def from_kafka_to_pika() -> None:
    (channel, queue), topic = declared(), name()
    millrace("declare", f"topic/{topic}")
    channel.queue_bind(queue, topic, "order.*")
    producer = Producer(KAFKA)
    for subject in ("other", "order.placed"):
        headers = {"millrace-subject": subject, "content-type": "text/plain", "text": "ü"}
        producer.produce(topic, BODY, "k", timestamp=SECONDS * 1000, headers=headers)
    same(producer.flush(LIMIT_SECONDS), 0)
    method, found, body = until("a message", lambda: (it := channel.basic_get(queue))[0] and it)
    same((method.routing_key, body.decode()), ("order.placed", BODY))
    has(vars(found), {"content_type": "text/plain", "timestamp": SECONDS})
    has(found.headers, {"x-key": "k", "text": "ü"})


if __name__ == "__main__":
    run_functions(
        from_pika_to_grpc,
        from_grpc_to_pika,
        from_pika_to_sqs,
        from_sqs_to_pika,
        from_pika_to_kafka,
        from_kafka_to_pika,
    )
