"""Transactions, policies, outboxes and SNS across versions. See `recorded_broker.py`."""

import json
import re
import socket
import struct
import tempfile
import urllib.parse
import urllib.request

import pika
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from recorded import KAFKA, amqp_channel, finish, take
from recorded_broker import (
    DELAY_MS,
    HOST,
    KAFKA_PORT,
    LIMIT_SECONDS,
    METRICS_PORT,
    SQS_PORT,
    VERB,
    expect,
    millrace,
    until,
)

HOUR_MS = 3_600_000
POLICY = """
apiVersion: millrace.dev/v1alpha1
kind: QueuePolicy
metadata: {name: short}
spec:
  pattern: '^governed'
  defaults: {delivery: {maxDeliveries: 7}}
  ceilings: {limits: {maxMessages: 1}}
  alerts: {oldest: 1h}
"""
DELAYED = pika.BasicProperties(headers={"x-delay": DELAY_MS})
ARN = "arn:aws:{service}:us-east-1:default:{name}"
# Requests stay on this machine, whatever proxy the environment names.
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def transactional(name: str) -> Producer:
    producer = Producer(KAFKA | {"transactional.id": name, "transaction.timeout.ms": HOUR_MS})
    producer.init_transactions(LIMIT_SECONDS)
    return producer


def reader() -> Consumer:
    return Consumer(KAFKA | {"group.id": "transacting", "enable.auto.commit": False})


def begin(producer: Producer, topic: str, value: str, *, moves_group: bool = False) -> None:
    """Begins a transaction with one record. It can also move a group behind that record."""
    stored: list[int] = []
    producer.begin_transaction()
    producer.produce(topic, value, on_delivery=lambda _, it: stored.append(it.offset()))
    expect(producer.flush(LIMIT_SECONDS), 0)
    if moves_group:
        offsets = [TopicPartition(topic, 0, stored[0] + 1)]
        producer.send_offsets_to_transaction(offsets, reader().consumer_group_metadata())


def end_with_new_epoch() -> None:
    """Commits as in KIP-890, which librdkafka lacks: InitProducerId, AddOffsetsToTxn, EndTxn 5."""
    name = b"raising"
    text = struct.pack(">h", len(name)) + name
    with socket.create_connection((HOST, KAFKA_PORT)) as it, it.makefile("rb") as replies:

        def call(key: int, version: int, body: bytes) -> bytes:
            request = struct.pack(">hhih", key, version, 1, -1) + body
            it.sendall(struct.pack(">i", len(request)) + request)
            return replies.read(int.from_bytes(replies.read(4), "big"))[4:]

        reply = call(22, 0, text + struct.pack(">i", HOUR_MS))
        code, producer = reply[4:6], reply[6:]
        code += call(25, 0, text + producer + text)[4:6]
        code += call(26, 5, bytes([0, len(name) + 1]) + name + producer + b"\1\0")[5:7]
        expect(code, bytes(6))


def write_transactions() -> None:
    """One is committed, one aborted by its producer and one by a person. One stays open."""
    admin, names = AdminClient(KAFKA), ["transacted", "undecided"]
    finish(admin.create_topics([NewTopic(it, 1, config={"retention.ms": "-1"}) for it in names]))
    producer = transactional("worker")
    begin(producer, "transacted", "handled", moves_group=True)
    producer.commit_transaction()
    begin(producer, "transacted", "aborted", moves_group=True)
    producer.abort_transaction()
    begin(transactional("stuck"), "transacted", "aborted by a person")
    millrace("transactions abort stuck")
    begin(producer, "transacted", "committed")
    producer.commit_transaction()
    end_with_new_epoch()
    begin(producer, "undecided", "open", moves_group=True)


def read_transactions() -> None:
    producer = transactional("worker")
    begin(producer, "undecided", "new")
    producer.commit_transaction()
    consumer = reader()
    undecided = TopicPartition("undecided", 0, OFFSET_BEGINNING)
    consumer.assign([TopicPartition("transacted", 0), undecided])
    expect({it.value() for it in consumer.consume(2, LIMIT_SECONDS)}, {b"committed", b"new"})
    consumer.close()


def write_policies() -> None:
    millrace("declare queue/governed-before")
    for policy in [POLICY.replace("1h", "2h"), POLICY]:
        with tempfile.NamedTemporaryFile("w") as file:
            print(policy, file=file, flush=True)
            millrace(f"policy apply {file.name}")
    millrace("declare queue/governed-after")


def read_policies() -> None:
    millrace("declare queue/governed-new")
    for name in ["before", "after", "new"]:
        described = millrace(f"describe queue/governed-{name}")
        assert "short" in described, described


def write_outboxes() -> None:
    """Messages wait in a delayed exchange, and dead letters wait for a full queue."""
    channel = amqp_channel()
    for name in ["later", "abandoned"]:
        kind = {"x-delayed-type": "fanout"}
        channel.exchange_declare(name, "x-delayed-message", durable=True, arguments=kind)
    channel.queue_declare("due", durable=True)
    channel.queue_bind("due", "later")
    channel.basic_publish("later", "", b"delayed by a publish", DELAYED)
    channel.basic_publish("abandoned", "", b"goes with its exchange", DELAYED)
    channel.exchange_delete("abandoned")

    one = {"x-max-length": 1, "x-overflow": "reject-publish"}
    channel.queue_declare("full", durable=True, arguments=one)
    channel.queue_bind("full", "amq.direct", "dying")
    channel.queue_declare("dying", durable=True, arguments={"x-dead-letter-exchange": "amq.direct"})
    millrace("declare queue/evacuated --set deadLetter.queueRef.name=full")
    channel.basic_publish("", "full", b"fills")
    for name in ["dying", "evacuated"]:
        channel.basic_publish("", name, f"waits in the outbox of {name}".encode())
        millrace(f"consume queue/{name} --count 1 --reject")
    millrace("delete queue/evacuated --force")

    transacted = channel.connection.channel()
    transacted.tx_select()
    transacted.basic_publish("later", "", b"delayed by a commit", DELAYED)
    transacted.basic_publish("amq.topic", "for.subscribers", b"committed")
    transacted.tx_commit()
    channel.connection.close()


def read_outboxes() -> None:
    channel = amqp_channel()
    taken = set()
    for _ in range(3):
        [(method, _, body)] = take(channel, "full", 1)
        channel.basic_ack(method.delivery_tag)
        taken.add(body.decode())
    waiting = {f"waits in the outbox of {name}" for name in ["dying", "evacuated"]}
    expect(taken, {"fills"} | waiting)
    channel.connection.close()


def await_abandoned() -> None:
    """The messages of a deleted exchange are dropped after a minute."""

    def are_dropped() -> bool:
        with HTTP.open(f"http://{HOST}:{METRICS_PORT}/metrics") as metrics:
            return b"millrace_exchange_delayed_dropped_messages_total 1" in metrics.read()

    until("delayed messages to be dropped", are_dropped, 3 * LIMIT_SECONDS)


def aws(version: str, action: str, parameters: dict[str, str]) -> str:
    """Calls an action in the Query protocol, without a signature."""
    form = urllib.parse.urlencode({"Version": version, "Action": action} | parameters)
    with HTTP.open(f"http://{HOST}:{SQS_PORT}/", form.encode(), LIMIT_SECONDS) as reply:
        return str(reply.read().decode())


def sns(action: str, **parameters: str) -> str:
    return aws("2010-03-31", action, parameters)


def attribute(name: str, value: str) -> dict[str, str]:
    return {"Attributes.entry.1.key": name, "Attributes.entry.1.value": value}


def notify(topic: str, region: str) -> None:
    entry = "MessageAttributes.entry.1"
    more = {f"{entry}.Name": "region", f"{entry}.Value.DataType": "String"}
    more[f"{entry}.Value.StringValue"] = region
    if topic.endswith(".fifo"):
        more |= {"MessageGroupId": "a", "MessageDeduplicationId": f"{VERB}-{region}"}
    arn = ARN.format(service="sns", name=topic)
    sns("Publish", TopicArn=arn, Message=f"{VERB} in {region}", **more)


def write_sns() -> None:
    """The filter of each subscription is changed after it was made."""
    for suffix, is_fifo in [("", "false"), (".fifo", "true")]:
        topic, queue = f"news{suffix}", f"notified{suffix}"
        tags = {"Tags.member.1.Key": "team", "Tags.member.1.Value": "billing"}
        sns("CreateTopic", Name=topic, **attribute("FifoTopic", is_fifo), **tags)
        kind = {"Attribute.1.Name": "FifoQueue", "Attribute.1.Value": is_fifo}
        aws("2012-11-05", "CreateQueue", {"QueueName": queue} | kind)
        made = sns(
            "Subscribe",
            TopicArn=ARN.format(service="sns", name=topic),
            Protocol="sqs",
            Endpoint=ARN.format(service="sqs", name=queue),
            **attribute("RawMessageDelivery", "true"),
        )
        sns(
            "SetSubscriptionAttributes",
            SubscriptionArn=re.findall("<SubscriptionArn>(.*?)<", made)[0],
            AttributeName="FilterPolicy",
            AttributeValue=json.dumps({"region": ["eu"]}),
        )
        notify(topic, "eu")


def read_sns() -> None:
    for suffix in ["", ".fifo"]:
        topic, queue = f"news{suffix}", f"queue/notified{suffix}"
        tags = sns("ListTagsForResource", ResourceArn=ARN.format(service="sns", name=topic))
        assert "billing" in tags, tags
        # SQS keeps messages for four days.
        millrace(f"purge {queue}")
        for region in ["us", "eu"]:
            notify(topic, region)
        expect(millrace.take(queue, 1), ["read in eu"])


STEPS = {
    "write": [write_outboxes, write_policies, write_sns, write_transactions, await_abandoned],
    "read": [read_outboxes, read_policies, read_sns, read_transactions],
}

if __name__ == "__main__":
    for step in STEPS[VERB]:
        step()
