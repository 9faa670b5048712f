"""Clients of Kafka and RabbitMQ at a cluster in mode Enforce, with default rights.

In a pod, with the files token and ca.crt in DIRECTORY:

    python3 kubernetes_clients.py pod DIRECTORY HOST KAFKA_PORT AMQP_PORT OTHER_NAMESPACE

Afterwards from outside, with an access key of the same namespace and its password in $PASSWORD:

    python3 kubernetes_clients.py outside DIRECTORY HOST:PORT KEY_ID

In a pod, with the keys of Secrets that the operator has filled, until their passwords are rotated:

    python3 kubernetes_clients.py bound DIRECTORY
"""

import os
import ssl
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pika
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

TOPIC = "invoices"
PARTITIONS = 3
SECONDS = 60


def kafka_settings(directory: Path, address: str, mechanism: str) -> dict[str, Any]:
    return {
        "bootstrap.servers": address,
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": str(directory / "ca.crt"),
        "sasl.mechanism": mechanism,
    }


def create_topic(settings: dict[str, Any], name: str) -> None:
    admin = AdminClient(settings)
    admin.poll(0)
    for created in admin.create_topics([NewTopic(name, PARTITIONS)]).values():
        created.result(SECONDS)


def produce(settings: dict[str, Any], value: bytes) -> None:
    errors: list[KafkaError | None] = []
    producer = Producer(settings)
    for partition in range(PARTITIONS):
        producer.produce(
            TOPIC, value, partition=partition, on_delivery=lambda error, _: errors.append(error)
        )
    producer.flush(SECONDS)
    assert errors == [None] * PARTITIONS, errors


def consume(settings: dict[str, Any], value: bytes) -> None:
    """Reads one message of each partition, from where the group has stopped."""
    consumer = Consumer({**settings, "group.id": "billing", "auto.offset.reset": "earliest"})
    consumer.subscribe([TOPIC])
    values: list[bytes | None] = []
    deadline = time.monotonic() + SECONDS
    while len(values) < PARTITIONS and time.monotonic() < deadline:
        if (message := consumer.poll(1)) is not None:
            assert message.error() is None, message.error()
            values.append(message.value())
    assert values == [value] * PARTITIONS, values
    consumer.commit(asynchronous=False)
    consumer.close()


def kafka_in_pod(directory: Path, address: str, other_namespace: str) -> None:
    settings = kafka_settings(directory, address, "OAUTHBEARER")
    settings["oauth_cb"] = lambda _: ((directory / "token").read_text(), time.time() + 600)
    create_topic(settings, TOPIC)
    produce(settings, b"from a pod")
    consume(settings, b"from a pod")
    try:
        create_topic(settings, f"{other_namespace}/{TOPIC}")
    except KafkaException as refusal:
        assert refusal.args[0].code() == KafkaError.TOPIC_AUTHORIZATION_FAILED, refusal
    else:
        raise AssertionError("a topic was created in another namespace")


def amqp_in_pod(directory: Path, host: str, port: int) -> None:
    parameters = pika.ConnectionParameters(
        host,
        port,
        credentials=pika.PlainCredentials("pod", (directory / "token").read_text()),
        ssl_options=pika.SSLOptions(ssl.create_default_context(cafile=directory / "ca.crt"), host),
    )
    with pika.BlockingConnection(parameters) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.exchange_declare("events", "topic", durable=True)
        channel.queue_declare("mails", durable=True)
        channel.queue_bind("mails", "events", "order.*")
        channel.basic_publish("events", "order.placed", b"from a pod", mandatory=True)
        method, _, body = next(channel.consume("mails", inactivity_timeout=SECONDS))
        assert body == b"from a pod", body
        assert method is not None and method.delivery_tag is not None
        channel.basic_ack(method.delivery_tag)


def kafka_outside(directory: Path, address: str, key_id: str) -> None:
    def settings(mechanism: str) -> dict[str, Any]:
        login = {"sasl.username": key_id, "sasl.password": os.environ["PASSWORD"]}
        return kafka_settings(directory, address, mechanism) | login

    produce(settings("SCRAM-SHA-256"), b"from outside")
    consume(settings("SCRAM-SHA-512"), b"from outside")


def celery_task(directory: Path) -> None:
    """Has a worker run one of Celery's own tasks."""
    Path("/celeryconfig.py").write_text(
        f"broker_url = {(directory / 'uri').read_text()!r}\n"
        f"broker_use_ssl = dict(ca_certs='{directory}/ca.crt', cert_reqs={ssl.CERT_REQUIRED:d})\n"
        "result_backend = 'rpc://'\n"
    )
    python = [sys.executable, "-B"]
    work = "-m celery --config celeryconfig worker --pool solo"
    call = (
        "import celery; app = celery.Celery(config_source='celeryconfig');"
        f"assert app.send_task('celery.accumulate', [1, 2]).get({SECONDS}) == [1, 2]"
    )
    with subprocess.Popen([*python, *work.split()], cwd="/") as worker:
        try:
            subprocess.run([*python, "-c", call], cwd="/", check=True)
        finally:
            worker.kill()


def bound(directory: Path) -> None:
    def read(key: str) -> str:
        return (directory / key).read_text()

    def kafka() -> dict[str, Any]:
        return kafka_settings(directory, read("bootstrap-servers"), read("sasl.mechanism")) | {
            "security.protocol": read("security.protocol"),
            "sasl.username": read("username"),
            "sasl.password": read("password"),
        }

    def log_in(uri: str) -> None:
        parameters = pika.URLParameters(uri)
        context = ssl.create_default_context(cafile=directory / "ca.crt")
        parameters.ssl_options = pika.SSLOptions(context, parameters.host)
        pika.BlockingConnection(parameters).close()

    first_uri, first_kafka = read("uri"), kafka()
    create_topic(first_kafka, TOPIC)
    celery_task(directory)
    print("ready for a rotation", flush=True)
    while read("uri") == first_uri or kafka() == first_kafka:
        log_in(first_uri)
        time.sleep(0.2)
    log_in(read("uri"))
    produce(first_kafka, b"with the previous password")
    consume(kafka(), b"with the previous password")


def main(place: str, directory: str, *arguments: str) -> None:
    if place == "pod":
        host, kafka_port, amqp_port, other_namespace = arguments
        kafka_in_pod(Path(directory), f"{host}:{kafka_port}", other_namespace)
        amqp_in_pod(Path(directory), host, int(amqp_port))
    elif place == "bound":
        bound(Path(directory))
    else:
        kafka_outside(Path(directory), *arguments)


if __name__ == "__main__":
    main(*sys.argv[1:])
