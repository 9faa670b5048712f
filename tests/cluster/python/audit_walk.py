"""Every way in by a front leaves an audit line, granted or refused: python3 audit_walk.py MILLRACE

Each way has users of its own, because the log leaves out repetitions. broker/tests/cli/audit.rs
walks the ways of gRPC.
"""

import html
import json
import re
import sys
import tempfile
import time
import urllib.request
from base64 import b64encode
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from brokers import FRONTS, HOST, HTTP, Cluster, free_port
from confluent_kafka import ConsumerGroupTopicPartitions, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewPartitions,
    NewTopic,
)
from estate_clients import Clients, JmsTopic, password
from proton import Message

Way = Callable[[Clients], object]
UI = f"{HOST}:{free_port()}"
ARN = "arn:aws:sns:us-east-1:default:"
QUEUE_ARN = "arn:aws:sqs:us-east-1:default:s"


def amqp(call: Callable[[Any], object]) -> Way:
    def way(at: Clients) -> None:
        with at.channel() as channel:
            call(channel)

    return way


def amqp1(call: Callable[[Any], object]) -> Way:
    def way(at: Clients) -> None:
        with at.jms() as connection:
            call(connection)

    return way


def mqtt(call: Callable[[Any], object]) -> Way:
    def way(at: Clients) -> None:
        with at.device() as device:
            call(device)

    return way


def kafka(call: str, *arguments: object) -> Way:
    def way(at: Clients) -> None:
        admin = AdminClient(at.kafka({}))
        for future in getattr(admin, call)(*arguments).values():
            future.result(at.patience)

    return way


def sqs(call: str, queue: str = "q", **fields: object) -> Way:
    return lambda at: getattr(at.aws("sqs"), call)(QueueUrl=at.url(queue), **fields)


def sns(call: str, **fields: object) -> Way:
    return lambda at: getattr(at.aws("sns"), call)(**fields)


def send(url: str, method: str, login: str, body: str | None = None, **headers: str) -> str:
    data = None if body is None else body.encode()
    headers["Authorization"] = login
    with HTTP.open(urllib.request.Request(url, data, headers, method=method), timeout=20) as reply:
        return str(reply.read().decode())


def api(method: str, path: str, **body: object) -> Way:
    def way(at: Clients) -> None:
        login = b64encode(f"{at.user}:{password(at.user)}".encode()).decode()
        url = f"http://{at.node.address('rabbithttp')}/api/{path.replace('~', '%2F')}"
        send(url, method, f"Basic {login}", json.dumps(body) if body else None)

    return way


def page(path: str) -> Way:
    return lambda at: send(f"http://{UI}/{path}", "GET", f"Bearer {password(at.user)}")


def form(path: str, **typed: str) -> Way:
    """Sends a form that a manager was shown, so that the action itself has to refuse."""

    def way(at: Clients) -> None:
        shown = str(page(path)(replace(at, user="admin")))
        action = re.findall(r'method="post" action="([^"]*)"', shown)[0]
        hidden = re.findall(r'type="hidden" name="([^"]*)" value="([^"]*)"', shown)
        body = urlencode({name: html.unescape(value) for name, value in hidden} | typed)
        url, login = f"http://{UI}/{html.unescape(action)}", f"Bearer {password(at.user)}"
        send(url, "POST", login, body, Origin=f"http://{UI}")

    return way


def transaction(at: Clients) -> None:
    producer = at.producer("import")
    at.produce(producer, "t", "k", "v")
    producer.commit_transaction(at.patience)


FOR_EVER = ConfigEntry("retention.ms", "-1", incremental_operation=AlterConfigOpType.SET)
RETENTION = ConfigResource("topic", "k", incremental_configs=[FOR_EVER])
OFFSET = [TopicPartition("t", 0, 0)]
Q, DEAD = "address=queue/default/q", "address=queue/default/q/dead"
# The ways of a front run in order. Each has the verb of its line, or the action of the web UI.
WAYS: dict[str, list[tuple[str, Way]]] = {
    "amqp": [
        ("declare", amqp(lambda it: it.queue_declare("a", durable=True))),
        ("declare", amqp(lambda it: it.exchange_declare("ax", durable=True))),
        ("declare", amqp(lambda it: it.queue_bind("a", "ax", "k"))),
        ("declare", amqp(lambda it: it.exchange_bind("ax", "amq.fanout"))),
        ("publish", lambda at: at.publish("", "a", "m")),
        ("publish", lambda at: at.publish("ax", "k", "m")),
        ("consume", amqp(lambda it: it.basic_get("a"))),
        ("consume", lambda at: at.drain("a")),
        ("consume", amqp(lambda it: it.queue_purge("a"))),
        ("declare", amqp(lambda it: it.queue_unbind("a", "ax", "k"))),
        ("declare", amqp(lambda it: it.exchange_delete("ax"))),
        ("declare", amqp(lambda it: it.queue_delete("a"))),
    ],
    "amqp1": [
        ("publish", amqp1(lambda it: it.create_sender("j").send(Message("m")))),
        ("consume", amqp1(lambda it: it.create_receiver("j").receive(2))),
        ("consume", amqp1(lambda it: it.create_receiver("news", name="s", options=JmsTopic()))),
        ("publish", amqp1(lambda it: it.create_sender("news", options=JmsTopic()).send(Message()))),
    ],
    "mqtt": [
        ("consume", mqtt(lambda it: it.subscribe("a/#"))),
        ("consume", mqtt(lambda it: it.subscribe("$share/s/a/#"))),
        ("publish", mqtt(lambda it: it.publish("a/b", "m"))),
        ("publish", mqtt(lambda it: it.publish("a/b", "m", retain=True))),
    ],
    "kafka": [
        ("publish", lambda at: at.produce(at.producer(), "t", "k", "v")),
        ("publish", transaction),
        ("consume", lambda at: at.fetch("t")),
        ("consume", lambda at: at.fetch("t", "g")),
    ],
    "kafka-admin": [
        ("declare", kafka("create_topics", [NewTopic("k", 1)])),
        ("declare", kafka("create_partitions", [NewPartitions("k", 2)])),
        ("declare", kafka("incremental_alter_configs", [RETENTION])),
        ("declare", kafka("delete_records", [TopicPartition("k", 0, 0)])),
        ("declare", kafka("delete_topics", ["k"])),
        (
            "consume",
            kafka("alter_consumer_group_offsets", [ConsumerGroupTopicPartitions("h", OFFSET)]),
        ),
        ("consume", kafka("list_consumer_group_offsets", [ConsumerGroupTopicPartitions("h")])),
        ("browse", kafka("describe_consumer_groups", ["h"])),
        ("declare", kafka("delete_consumer_groups", ["h"])),
    ],
    "sqs": [
        ("declare", lambda at: at.aws("sqs").create_queue(QueueName="s")),
        ("declare", sqs("set_queue_attributes", "s", Attributes={"VisibilityTimeout": "9"})),
        ("declare", sqs("tag_queue", "s", Tags={"a": "b"})),
        ("publish", sqs("send_message", "s", MessageBody="m")),
        ("publish", sqs("send_message_batch", "s", Entries=[{"Id": "a", "MessageBody": "m"}])),
        ("browse", lambda at: at.aws("sqs").list_message_move_tasks(SourceArn=QUEUE_ARN)),
        ("consume", lambda at: at.poll("s")),
        ("manage", sqs("purge_queue", "s")),
        ("declare", sns("create_topic", Name="n")),
        ("declare", sns("subscribe", TopicArn=f"{ARN}n", Protocol="sqs", Endpoint=QUEUE_ARN)),
        ("publish", sns("publish", TopicArn=f"{ARN}n", Message="m")),
        ("declare", sns("delete_topic", TopicArn=f"{ARN}n")),
        ("declare", sqs("delete_queue", "s")),
    ],
    "http": [
        ("declare", api("PUT", "queues/~/h", durable=True)),
        ("declare", api("PUT", "exchanges/~/hx", type="fanout", durable=True)),
        ("declare", api("POST", "bindings/~/e/hx/q/h", routing_key="k")),
        ("publish", api("POST", "exchanges/~/hx/publish", routing_key="k", payload="m")),
        ("browse", api("GET", "queues/~/h")),
        ("consume", api("POST", "queues/~/h/get", ackmode="ack_requeue_true")),
        ("consume", api("DELETE", "queues/~/h/contents")),
        ("declare", api("PUT", "policies/~/p", pattern="^h$", definition={"max-length": 9})),
        ("declare", api("DELETE", "policies/~/p")),
        ("declare", api("POST", "definitions/~", queues=[{"name": "imported", "durable": True}])),
        ("declare", api("DELETE", "bindings/~/e/hx/q/h/k")),
        ("declare", api("DELETE", "exchanges/~/hx")),
        ("declare", api("DELETE", "queues/~/h")),
    ],
    "ui": [
        ("browse", page("queue?ns=default&name=q")),
        ("consume", page("topic?ns=default&name=t")),
        ("browse", page(f"message?{Q}&offset=1")),
        ("browse", page(f"payload?{Q}&offset=1")),
        ("browse", page("brokers")),
        ("browse", page("links")),
        ("publish", form(f"publish?{Q}", payload="m")),
        ("export", form(f"export?{Q}")),
        ("remove", form(f"remove?{Q}&offset=3")),
        ("move", form(f"move?{Q}", to="j")),
        (
            "set_policy",
            form("policy?ns=default", name="u", step="save", **{"defaults.expiry": "1h"}),
        ),
        ("change", form("change?address=topic/default/u", partitions="2")),
        ("send_back", form(f"send-back?{DEAD}")),
        ("pause", form(f"pause?{Q}", delivery="on")),
        ("purge", form(f"purge?{Q}", name="q")),
        ("create", form("create?kind=queue", ns="default", name="u")),
        ("bind", form("bind?address=topic/default/t", ns="default", name="u", kind="queue")),
        ("delete", form("delete?address=queue/default/u", name="u", all="on")),
    ],
}


def walk(admin: Clients, front: str) -> list[str]:
    """Returns the ways that lack a line."""
    faults = []
    for n, (verb, way) in enumerate(WAYS[front]):
        refused, granted = f"without-{front}-{n}", f"with-{front}-{n}"
        with suppress(Exception):
            way(replace(admin, user=refused, patience=2))
        if not logs(admin, {"principal": refused, "decision": "refused"}):
            faults.append(f"{refused}: no refusal to {verb}")
        try:
            way(replace(admin, user=granted))
        except Exception as error:
            faults.append(f"{granted}: {error!r}")
        line = {"verb": verb, "decision": "allowed"}
        if front == "ui" and verb not in ("browse", "consume"):
            line = {"action": verb, "outcome": "done"}
        if not logs(admin, line | {"principal": granted}):
            faults.append(f"{granted}: no line with {line}")
    return faults


def logs(at: Clients, fields: dict[str, str]) -> bool:
    for _ in range(100):
        lines = at.node.log.read_text().split("\n")[:-1]
        own = [json.loads(it) for it in lines if f'"{fields["principal"]}"' in it]
        if any(fields.items() <= it.items() for it in own):
            return True
        time.sleep(0.05)
    return False


def main(folder: Path) -> None:
    users: list[object] = [{"name": "admin", "token": password("admin"), "groups": ["with"]}]
    for front, ways in WAYS.items():
        for group, n in [(it, n) for it in ["with", "without"] for n in range(len(ways))]:
            name = f"{group}-{front}-{n}"
            key = {"id": name, "secret": password(name)}
            users.append(
                {"name": name, "token": key["secret"], "groups": [group], "accessKey": key}
            )
    right = {kind: ["*/*"] for kind in ["queues", "topics", "consumerGroups"]}
    right |= {"groups": ["with"], "verbs": ["publish", "consume", "browse", "declare", "manage"]}
    (folder / "access.json").write_text(json.dumps({"users": users, "rights": [right]}))
    (folder / "admin.token").write_text(password("admin"))
    options = ["--auth", str(folder / "access.json"), "--ui-listen", UI]
    cluster = Cluster(sys.argv[1], folder, 1, options + [f"--{it}-tls=optional" for it in FRONTS])
    try:
        cluster.start()
        admin = Clients(cluster.first, folder, "admin", 20)
        admin.run("declare queue/q queue/j topic/t topic/u")
        for _ in range(3):
            admin.run("publish queue/q --message m")
        admin.run("consume queue/q --count 1 --reject")
        with ThreadPoolExecutor(len(WAYS)) as pool:
            faults = [it for some in pool.map(lambda it: walk(admin, it), WAYS) for it in some]
    finally:
        cluster.kill()
    assert not faults, "\n".join(faults)


with tempfile.TemporaryDirectory() as scratch:
    main(Path(scratch))
