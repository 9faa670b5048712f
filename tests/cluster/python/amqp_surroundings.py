"""Virtual hosts, topics as streams, and checks over HTTP: python3 amqp_surroundings.py AMQP,HTTP

The broker has amqp_surroundings.yaml, and maps the host `Old Shop` to the namespace shop.
"""

import json
import sys
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection
from typing import Any
from urllib.parse import quote

import pika
from amqp_cases import Channel, case, consume, main, publish, queue, ready, refused, until
from amqp_streams import STREAM, read, text

AMQP, HTTP = map(int, sys.argv[1].split(","))


def connect(host: str = "/") -> Channel:
    channel = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", AMQP, host)).channel()
    channel.confirm_delivery()
    return channel


def get(path: str, status: int = 200, method: str = "GET", sent: str | None = None) -> Any:
    connection = HTTPConnection("127.0.0.1", HTTP)
    connection.request(method, f"/api/{path}?disable_stats=true", sent)
    reply = connection.getresponse()
    body = json.loads(reply.read() or "null")
    assert reply.status == status, (path, body)
    return body


@case
def hosts_of_similar_names_stay_apart() -> None:
    # Only YAML can claim a host.
    connect("my-app").exchange_declare("vhost:my_app")
    hosts = ["my-app", "my_app", "my/app", "/my_app", "Billing", "BILLING", "Old Shop", "注文"]
    for host in [*hosts, "x" * 254, "x" * 255]:
        channel = connect(host)
        channel.queue_declare("q", durable=True)
        publish(channel, "q", "a")
        found = get(f"queues/{quote(host, safe='')}/q")
        assert (found["vhost"], found["messages"]) == (host, 1)
    listed = {it["name"]: it["namespace"] for it in get("vhosts")}
    assert (listed["Billing"], listed["Old Shop"], listed["/"]) == ("billing", "shop", "default")
    get("vhosts/new_host", 204, "PUT")
    # Stored queues depend on this value.
    assert get("vhosts/my_app")["namespace"] == "my-app-3fe582255b84"


@case
def a_policy_is_listed_with_the_host_that_it_was_put_at() -> None:
    hosts = ["/", "default", "/team", "Team_A"]
    for number, host in enumerate(hosts):
        policy = json.dumps({"pattern": "^none$", "definition": {"max-length": 1}})
        get(f"policies/{quote(host, safe='')}/p{number}", 201, "PUT", policy)
    listed = sorted(get("policies"), key=lambda it: it["name"])
    assert [it["vhost"] for it in listed] == hosts


@case
def a_topic_is_no_queue_unless_it_is_a_stream() -> None:
    channel = connect()
    with refused(channel, 404, "no queue 'plain'") as other:
        ready(other, "plain")
    with refused(channel, 406, "queue 'plain' in vhost '/' is a topic without") as other:
        other.queue_declare("plain", durable=True, arguments=STREAM)
    with refused(channel, 406, "exchange 'plain' in vhost '/' has several") as other:
        read(other, "plain", 5)
    with refused(channel, 405, "Cannot delete protected queue 'log'") as other:
        other.queue_delete("log")
    channel.queue_delete("plain")
    channel.queue_declare("log", durable=True, arguments=STREAM | {"x-max-age": "7D"})
    channel.basic_publish("plain", "key", "a")
    publish(channel, "log", "b")
    plain, log = read(channel, "plain", "first"), read(channel, "log", "first")
    until(lambda: text(plain + log) == "ab", channel)
    assert "x-stream-partition" in plain[0][1].headers
    shown = get("queues/%2F/log")
    assert (shown["messages"], shown["arguments"]) == (1, STREAM | {"x-max-age": "7D"})


@case
def a_declared_queue_fills_a_prefetch_above_its_default_limit_in_flight() -> None:
    channel = connect().connection.channel()
    publish(channel, "batches", "m" * 1100)
    channel.basic_qos(prefetch_count=1050)
    got = consume(channel, "batches")
    until(lambda: len(got) >= 1050, channel)
    until(lambda: ready(channel, "batches") == 50, channel)


@case
def nservicebus_finds_the_fields_that_it_requires() -> None:
    overview = get("overview")
    assert (overview["rabbitmq_version"], overview["disable_stats"]) == ("4.0.0", False)
    assert {it["name"]: it["state"] for it in get("feature-flags")}["stream_queue"] == "enabled"
    made = queue(connect(), queue_type="quorum", message_ttl=1 << 33)
    shown = get(f"queues/%2F/{made}")
    assert shown["arguments"] == {"x-queue-type": "quorum", "x-message-ttl": 1 << 33}
    assert (shown["type"], shown["delivery_limit"]) == ("quorum", 20)
    assert shown["effective_policy_definition"] == {}
    assert get(f"queues/%2F/{made}/bindings")[0]["properties_key"] == made


@case
def the_overview_answers_while_queues_are_declared() -> None:
    channel = connect()
    with ThreadPoolExecutor(1) as pool:
        declared = pool.submit(lambda: [queue(channel) for _ in range(50)])
        while not declared.done():
            get("overview")
    assert get("overview")["object_totals"]["queues"] >= len(declared.result())


@case
def health_checks_pass_or_say_what_is_missing() -> None:
    assert get("aliveness-test/%2F") == {"status": "ok"}
    for check in [
        "alarms",
        "local-alarms",
        "virtual-hosts",
        "ready-to-serve-clients",
        "node-is-quorum-critical",
        "certificate-expiration/1/days",
        "protocol-listener/amqp091,http",
        f"port-listener/{AMQP}",
    ]:
        assert get(f"health/checks/{check}")["status"] == "ok"
    assert get("health/checks/port-listener/1", 503)["missing"] == 1
    assert get("health/checks/protocol-listener/amqp,mqtt", 503)["missing"] == ["mqtt"]
    assert get("health/checks/port-listener/x", 400)["reason"] == "Invalid port"


main()
