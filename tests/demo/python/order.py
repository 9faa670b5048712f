"""The clients of `cargo xtask demo --protocols`: `order.py STEP HOST:PORT`.

Each step prints what its client has seen, and fails if that is not what the step expects.
"""

import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import boto3
import confluent_kafka
import pika
from millrace_client import Delivery, Retry
from millrace_client.sync import Client

ORDER = b'{"id": 1, "total": "5 EUR"}'
KEY = "customer-7"
MAIL_ERROR = "the mail server is down"
# `maxDeliveries` of the queue `mails` in orders.yaml.
MAIL_ATTEMPTS = 3
# Time limit of each wait, in seconds.
LIMIT = 60


def expect(what: str, found: object, expected: object) -> None:
    if found != expected:
        sys.exit(f"{what}: expected {expected!r}, found {found!r}")


def polls(what: str) -> Iterator[None]:
    """Yields until the caller leaves the loop, and ends the program at the time limit."""
    end = time.monotonic() + LIMIT
    while time.monotonic() < end:
        yield
        time.sleep(0.1)
    sys.exit(f"waited {LIMIT} s in vain for {what}")


def produce(address: str) -> None:
    producer = confluent_kafka.Producer({"bootstrap.servers": address, "enable.idempotence": True})
    reports = []
    producer.produce(
        "orders",
        ORDER,
        KEY,
        on_delivery=lambda error, record: reports.append((error, record.offset())),
    )
    producer.flush(LIMIT)
    expect("error and offset of the record", reports, [(None, 0)])
    print(f"acknowledged at offset 0: {ORDER.decode()}")


def bill(address: str) -> None:
    with pika.BlockingConnection(pika.URLParameters(f"amqp://guest:guest@{address}/")) as broker:
        channel: Any = broker.channel()
        deliveries = channel.consume("billing", inactivity_timeout=LIMIT)
        first, _, body = next(deliveries)
        expect("the first delivery", body, ORDER)
        channel.basic_nack(first.delivery_tag, requeue=True)
        print("attempt 1: the bank is closed, basic.nack")
        second, _, body = next(deliveries)
        expect("the second delivery", body, ORDER)
        expect("its flag `redelivered`", second.redelivered, True)
        channel.basic_ack(second.delivery_tag)
        print("attempt 2: redelivered and charged, basic.ack")


def sqs_client(address: str) -> Any:
    return boto3.client(
        "sqs",
        endpoint_url=f"http://{address}",
        region_name="us-east-1",
        aws_access_key_id="any",
        aws_secret_access_key="any",
    )


def receive(sqs: Any, url: str, visibility: int) -> Any:
    for _ in polls(f"a message in {url}"):
        reply = sqs.receive_message(QueueUrl=url, WaitTimeSeconds=5, VisibilityTimeout=visibility)
        for message in reply.get("Messages", []):
            expect("the body", message["Body"], ORDER.decode())
            return message
    return None


def begin_shipping(address: str) -> None:
    sqs = sqs_client(address)
    receive(sqs, sqs.get_queue_url(QueueName="shipping")["QueueUrl"], visibility=5)
    print("attempt 1: received for 5 s; the worker ends without DeleteMessage")


def ship(address: str) -> None:
    sqs = sqs_client(address)
    url = sqs.get_queue_url(QueueName="shipping")["QueueUrl"]
    message = receive(sqs, url, visibility=LIMIT)
    sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
    print("attempt 2: received again and shipped, DeleteMessage")


def mail(address: str) -> None:
    attempts = set()

    def send(order: Delivery) -> None:
        attempts.add((order.attempts, order.key, order.payload))
        print(f"attempt {order.attempts + 1}: {MAIL_ERROR}, Retry")
        raise Retry(MAIL_ERROR)

    stop = threading.Event()
    with Client(f"http://{address}") as client, ThreadPoolExecutor() as threads:
        worker = threads.submit(client.work, "queue/mails", send, until=stop)
        try:
            deaths = []
            for letter in client.consume("queue/mails/dead", limit=1, wait=LIMIT):
                deaths.append((letter.death.reason, letter.death.note, letter.payload))
                letter.release()
        finally:
            stop.set()
        worker.result()
    expect("the attempts", attempts, {(n, KEY, ORDER) for n in range(MAIL_ATTEMPTS)})
    expect("the dead letters", deaths, [("max_deliveries", MAIL_ERROR, ORDER)])
    print(f"a dead letter after {MAIL_ATTEMPTS} attempts, with the note: {MAIL_ERROR}")


def count(address: str) -> None:
    """Counts all messages of each queue: ready, in flight and delayed."""
    sqs = sqs_client(address)
    names = [f"ApproximateNumberOfMessages{state}" for state in ("", "NotVisible", "Delayed")]
    for queue, dead in {"billing": 0, "shipping": 0, "mails": 1}.items():
        for name, expected in {queue: 0, f"{queue}--dead": dead}.items():
            url = sqs.get_queue_url(QueueName=name)["QueueUrl"]
            for _ in polls(f"{name} to have {expected} messages"):
                counts = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=names)["Attributes"]
                if sum(int(counts[state]) for state in names) == expected:
                    break
        print(f"SQS counts in {queue}: messages 0, dead letters {dead}")


def replay(address: str) -> None:
    settings = {"bootstrap.servers": address, "group.id": "audit", "enable.auto.commit": False}
    consumer = confluent_kafka.Consumer({**settings, "enable.partition.eof": True})
    consumer.assign([confluent_kafka.TopicPartition("orders", 0, 0)])
    records = []
    for _ in polls("the end of the topic"):
        record = consumer.poll(1)
        if record is None:
            continue
        if error := record.error():
            expect("the error", error.name(), "_PARTITION_EOF")
            break
        records.append((record.key(), record.value()))
    consumer.close()
    expect("the records", records, [(KEY.encode(), ORDER)])
    print(f"Kafka reads in orders, once: {ORDER.decode()}")


if __name__ == "__main__":
    STEPS = (produce, bill, begin_shipping, ship, mail, count, replay)
    {step.__name__: step for step in STEPS}[sys.argv[1]](sys.argv[2])
