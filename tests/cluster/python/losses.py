"""Loses messages in every way with real clients, and expects exactly these findings.

Arguments: the command line's binary, the broker's URL, and its ports for AMQP, Kafka and MQTT.
"""

import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable

import pika
from confluent_kafka import Consumer, Producer, TopicPartition
from paho.mqtt.client import Client, MQTTv5
from paho.mqtt.enums import CallbackAPIVersion
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

BINARY, URL, AMQP, KAFKA, MQTT = sys.argv[1:]
BROKERS = f"127.0.0.1:{KAFKA}"
QUEUES: dict[str, dict[str, object]] = {
    "short": {"x-max-length": 1},
    "nightly-short": {"x-max-length": 1},
    "brief": {"x-message-ttl": 100},
    "stray": {"x-message-ttl": 100, "x-dead-letter-exchange": "amq.direct"},
    "retry": {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "rejected"},
    "rejected": {},
    "held": {"x-message-ttl": 100, "x-dead-letter-exchange": "missing"},
    "failing": {"x-queue-type": "quorum", "x-delivery-limit": 1},
}
EXPECTED = {
    "short": ": 3 made way",
    "brief": ": 4 expired unread",
    "stray": ": 4 found no route",
    "held": "4 dead letters cannot leave: topic/default/missing is not declared",
    "failing": ": 4 failed too often",
    "later": ": 4 matched no binding",
    "unbound": ": 4 matched no binding",
    "no-alternate": ": 4 matched no binding",
    "bad-alternate": ": 4 matched no binding",
    "tapped": ": 4 matched no binding, 4 reached only temporary queues",
    "jobs": "holds 20 messages, and has settled nothing",
    "half": "in partition 1 of topic/default/pairs",
    "amq.topic": ": 50 did not fit into the inbox of an MQTT session, 7 expired with their MQTT",
    "daily": "had not read",
    "hung": "had never committed",
    "cluster": ": 4 were sent to a queue that did not exist, 1 waited in a queue that was unused",
}
channel = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", int(AMQP))).channel()


def command(line: str, stdin: str = "") -> str:
    return subprocess.check_output([BINARY, *line.split(), "--server", URL], input=stdin, text=True)


def until(is_done: Callable[[], object]) -> None:
    end = time.monotonic() + 120
    while not is_done():
        assert time.monotonic() < end, command("overview --rows 100")
        channel.connection.sleep(0.3)  # polls


def apply_policies() -> None:
    alerts = {"disabled": ["NobodyConsumes", "Missed", "Dropping"]}
    for kind in ["Queues", "Groups"]:
        spec = {"pattern": "^nightly", "applyTo": kind, "alerts": alerts}
        head = {"apiVersion": "millrace.dev/v1alpha1", "kind": "QueuePolicy"}
        with tempfile.NamedTemporaryFile("w") as file:
            json.dump({**head, "metadata": {"name": kind.lower()}, "spec": spec}, file)
            file.flush()
            command(f"policy apply {file.name}")


def lose_in_queues() -> None:
    for name, arguments in QUEUES.items():
        channel.queue_declare(name, durable=True, arguments=arguments)
    channel.exchange_declare("later", "x-delayed-message", arguments={"x-delayed-type": "direct"})
    channel.queue_bind("rejected", "later", "right")
    channel.basic_consume("rejected", lambda it, got, *_: it.basic_reject(got.delivery_tag, False))
    channel.basic_consume("failing", lambda it, got, *_: it.basic_reject(got.delivery_tag, True))
    for _ in range(4):
        for name in QUEUES:
            channel.basic_publish("", name, b"x", pika.BasicProperties(expiration="600000"))
        channel.basic_publish("later", "wrong", b"x", pika.BasicProperties(headers={"x-delay": 99}))


def lose_in_exchanges() -> None:
    channel.exchange_declare("unbound", "direct")
    channel.queue_bind("rejected", "unbound", "key")
    channel.basic_publish("unbound", "key", b"x")
    until(lambda: "KeepsUp" in command("describe topic/unbound"))
    channel.queue_unbind("rejected", "unbound", "key")
    channel.exchange_declare("rest", "direct")
    channel.queue_bind("rejected", "rest", "other")
    alternates = {
        "no-alternate": "missing",
        "bad-alternate": "rest",
        "ignored": "amq.fanout",
    }
    for name, alternate in alternates.items():
        channel.exchange_declare(name, "topic", arguments={"alternate-exchange": alternate})
    for name in ["unbound", *alternates] * 4:
        channel.basic_publish(name, "key", b"x")


def lose_behind_a_debugging_queue() -> None:
    """A returned message is no loss, and neither is that of a broadcast."""
    tap = channel.queue_declare("", exclusive=True).method.queue
    channel.basic_consume(tap, lambda *_: None, auto_ack=True)
    for name in ["tapped", "returning", "broadcast"]:
        channel.exchange_declare(name, "direct")
        channel.queue_bind(tap, name, "seen")
        if name != "broadcast":
            channel.queue_bind("rejected", name, "right")
    for _ in range(4):
        channel.basic_publish("returning", "wrong", b"x", mandatory=True)
        for name in ["tapped", "broadcast"]:
            channel.basic_publish(name, "seen", b"x")
            channel.basic_publish(name, "wrong", b"x")


def hang_beside_a_worker() -> None:
    channel.queue_declare("jobs", durable=True)
    for _ in range(20):
        channel.basic_publish("", "jobs", b"x")
    stuck = channel.connection.channel()
    stuck.basic_qos(prefetch_count=20)
    held: list[object] = []
    stuck.basic_consume("jobs", lambda *it: held.append(it))
    until(lambda: len(held) == 20)
    channel.basic_consume("jobs", lambda it, got, *_: it.basic_ack(got.delivery_tag))


def member(group: str, topic: str) -> Consumer:
    found = Consumer({"bootstrap.servers": BROKERS, "group.id": group, "enable.auto.commit": False})
    found.subscribe([topic])
    until(lambda: found.poll(0) or found.assignment())
    return found


def work_in_part() -> None:
    """One of two workers does its jobs, and a member commits in one of its two partitions."""
    channel.basic_publish("", "jobs", b"x")
    for partition in [0, 1]:
        producer.produce("pairs", b"x", partition=partition)
    assert producer.flush(60) == 0
    _, end = half.get_watermark_offsets(TopicPartition("pairs", 0), 60)
    half.commit(offsets=[TopicPartition("pairs", 0, end)], asynchronous=False)


def has_no_loss() -> bool:
    """Applies the policies that the findings show. That for deleted queues names one at a time."""
    findings = json.loads(command("overview --json --rows 100"))["findings"]
    if policies := [it["policy"] for it in findings if it["policy"]]:
        command("policy apply -", "---\n".join(policies))
    return not policies


def lose_with_queues() -> None:
    for name, messages in [("lapsed", 1), ("nightly-lapsed", 11)]:
        channel.queue_declare(name, durable=True, arguments={"x-expires": 5000})
        for _ in range(messages):
            channel.basic_publish("", name, b"x")
    for name in ["missing", "nightly-missing"] * 4:
        channel.basic_publish("", name, b"x")


def lose_in_an_inbox() -> None:
    device, backend = (Client(CallbackAPIVersion.VERSION2, it, clean_session=False) for it in "db")
    device.on_subscribe = lambda *_: device.disconnect()
    device.connect("127.0.0.1", int(MQTT))
    device.subscribe("commands", 1)
    device.loop_forever()
    backend.connect("127.0.0.1", int(MQTT))
    backend.loop_start()
    sent = [backend.publish("commands", "x", 1) for _ in range(1050)]
    until(sent[-1].is_published)
    brief = Client(CallbackAPIVersion.VERSION2, "brief", protocol=MQTTv5)
    lasting = Properties(PacketTypes.CONNECT)
    lasting.SessionExpiryInterval = 10
    brief.on_subscribe = lambda *_: brief.disconnect()
    brief.connect("127.0.0.1", int(MQTT), properties=lasting)
    brief.subscribe("updates", 1)
    brief.loop_forever()
    for _ in range(7):
        backend.publish("updates", "x", 1)


def has_all_findings() -> bool:
    command("publish topic/events --lines", "x\n" * 10)
    work_in_part()
    findings = json.loads(command("overview --json --rows 100"))["findings"]
    found = {it["about"].split("/")[-1]: it["evidence"] for it in findings}
    return found.keys() == EXPECTED.keys() and all(EXPECTED[it] in found[it] for it in found)


command("declare topic/events --set retention.messages=20")
command("declare topic/pairs --set partitions=2")
apply_policies()
lose_in_queues()
lose_in_exchanges()
lose_behind_a_debugging_queue()
hang_beside_a_worker()
lose_with_queues()
lose_in_an_inbox()
for group in ["daily", "nightly", "console-consumer-7"]:
    command(f"groups reset {group} --topic topic/events --to earliest")
hung, half = member("hung", "events"), member("half", "pairs")
producer = Producer({"bootstrap.servers": BROKERS})
until(has_all_findings)
until(has_no_loss)
hung.close()
half.close()
