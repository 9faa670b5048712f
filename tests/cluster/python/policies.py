"""Policies with each protocol: python3 policies.py AMQP,HTTP,SQS,MQTT,UI MILLRACE URL"""

import json
import subprocess
import sys
from http.client import HTTPConnection
from typing import Any

import paho.mqtt.client as mqtt
import pika
from amqp_cases import Channel, case, drain, main, publish, ready, refused, until
from paho.mqtt.enums import CallbackAPIVersion

AMQP, HTTP, SQS, MQTT, UI = map(int, sys.argv[1].split(","))
URL, MILLRACE = sys.argv.pop(3), sys.argv.pop(2)


def connect() -> Channel:
    channel = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", AMQP)).channel()
    channel.confirm_delivery()
    return channel


def fetch(port: int, request: str, body: object, headers: dict[str, str]) -> tuple[int, str]:
    connection = HTTPConnection("127.0.0.1", port)
    method, path = request.split()
    connection.request(method, path, None if body is None else json.dumps(body), headers)
    reply = connection.getresponse()
    return reply.status, reply.read().decode()


def api(method: str, path: str, status: int = 200, body: object = None) -> Any:
    code, text = fetch(HTTP, f"{method} /api/{path}?disable_stats=true", body, {})
    assert code == status, (path, code, text)
    return json.loads(text or "null")


def sqs(action: str, **fields: object) -> Any:
    headers = {"X-Amz-Target": f"AmazonSQS.{action}", "Content-Type": "application/x-amz-json-1.0"}
    code, text = fetch(SQS, "POST /", fields, headers)
    assert code == 200, text
    return json.loads(text or "null")


def run(line: str, stdin: str = "") -> str:
    command = [MILLRACE, *line.split(), "--server", URL]
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def apply(name: str, spec: str, options: str = "") -> Any:
    head = f"apiVersion: millrace.dev/v1alpha1\nkind: QueuePolicy\nmetadata: {{name: {name}}}"
    return json.loads(run(f"policy apply - -o json {options}", f"{head}\nspec: {{{spec}}}"))


def described(name: str) -> Any:
    return json.loads(run(f"describe queue/{name} -o json"))


def setting(name: str, field: str) -> tuple[str, ...]:
    found = described(name)["effective"][field]
    return found["value"], found["from"], found["policy"] or ""


@case
def old_and_new_queues_of_rabbitmq_follow_a_policy_until_it_is_deleted() -> None:
    channel, own = connect(), {"x-max-length": 5}
    channel.exchange_declare("dlx", "fanout")
    channel.queue_declare("letters", durable=True)
    channel.queue_bind("letters", "dlx")
    channel.queue_declare("app.old", durable=True, arguments=own)
    definition = {"max-length": 2, "dead-letter-exchange": "dlx", "queue-mode": "lazy"}
    policy = {"pattern": r"^app\.", "apply-to": "all", "priority": 1, "definition": definition}
    api("PUT", "policies/%2F/app", 201, policy)
    api("PUT", "policies/%2F/app", 204, policy)
    assert api("GET", "policies/%2F/app") == policy | {"vhost": "/", "name": "app"}
    for name in ["app.old", "app.new"]:
        channel.queue_declare(name, durable=True, arguments=own)
        publish(channel, name, "abc")
        until(lambda: ready(channel, "letters"), channel)
        assert (drain(channel, name), drain(channel, "letters")) == ("bc", "a")
    with refused(channel, 406, "inequivalent arg 'x-max-length'") as other:
        other.queue_declare("app.new", durable=True, arguments={"x-max-length": 2})

    api("DELETE", "policies/%2F/app", 204)
    api("DELETE", "policies/%2F/app", 404)
    publish(channel, "app.new", "abcdef")
    assert (drain(channel, "app.new"), ready(channel, "letters")) == ("bcdef", 0)


@case
def a_policy_lifts_only_the_delivery_limit_that_no_client_has_named() -> None:
    channel, quorum = connect(), {"x-queue-type": "quorum"}
    channel.queue_declare("Sales", durable=True, arguments=quorum)
    channel.queue_declare("Sales.own", durable=True, arguments=quorum | {"x-delivery-limit": 20})
    channel.queue_declare("Sales.classic", durable=True)
    definition = {"delivery-limit": 100_000}
    api("PUT", "policies/%2F/nsb.Sales", 201, {"pattern": "^Sales", "definition": definition})
    shown = api("GET", "queues/%2F/Sales")
    assert (shown["policy"], shown["effective_policy_definition"]) == ("nsb.Sales", definition)
    assert api("GET", "queues/%2F/Sales.own")["delivery_limit"] == 20
    assert not api("GET", "queues/%2F/Sales.classic").get("policy")
    publish(channel, "Sales", "a")
    for _ in range(25):
        channel.basic_nack(channel.basic_get("Sales")[0].delivery_tag)
        until(lambda: ready(channel, "Sales"), channel)


@case
def a_key_of_one_type_of_queue_spares_the_other_type() -> None:
    channel, kinds = connect(), ["classic", "quorum"]
    keys: list[dict[str, object]] = [{"target-group-size": 3}, {"queue-mode": "lazy"}]
    for spared, key in zip(kinds, keys, strict=True):
        policy = {"pattern": f"^{spared}", "definition": {"max-length": 1, **key}}
        api("PUT", f"policies/%2F/{spared}", 201, policy)
        for kind in kinds:
            channel.queue_declare(spared + kind, durable=True, arguments={"x-queue-type": kind})
            publish(channel, spared + kind, "ab")
            assert drain(channel, spared + kind) == ("ab" if kind == spared else "b")


@case
def a_policy_adds_its_routing_key_and_makes_a_quorum_queue_refuse() -> None:
    channel = connect()
    dead = {"dead-letter-exchange": "amq.direct", "dead-letter-routing-key": "dead"}
    definition = dead | {"overflow": "reject-publish"}
    api("PUT", "policies/%2F/keyed", 201, {"pattern": "^keyed", "definition": definition})
    own = {"x-max-length": 1, "x-overflow": "drop-head"}
    channel.queue_declare("bin", durable=True)
    for exchange in ["amq.direct", "amq.topic"]:
        channel.queue_bind("bin", exchange, "dead")
        arguments = own | {"x-dead-letter-exchange": exchange}
        channel.queue_declare(f"keyed.{exchange}", durable=True, arguments=arguments)
        publish(channel, f"keyed.{exchange}", "ab")
        until(lambda: ready(channel, "bin"), channel)
        assert drain(channel, "bin") == "a"
    channel.queue_declare("keyed", durable=True, arguments=own | {"x-queue-type": "quorum"})
    assert setting("keyed", "limits.overflow") == ("Reject", "policy", "keyed")


@case
def no_declaration_takes_the_messages_of_a_stream() -> None:
    channel, stream = connect(), {"x-queue-type": "stream"}
    channel.queue_declare("log", durable=True, arguments=stream)
    command = [MILLRACE, "declare", "queue/log", "--server", URL]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert "a stream has this name" in done.stderr, done.stderr
    with refused(channel, 406, "queue 'log--stream' in vhost '/' is not created") as other:
        other.queue_declare("log--stream", durable=True, arguments=stream)


@case
def a_default_value_that_a_client_has_named_is_its_own() -> None:
    named = "--set limits.overflow=Reject --set delivery.maxDeliveries=20"
    run(f"declare queue/named.own {named}")
    run("declare queue/named.not")
    run(f"declare queue/named.own queue/named.not {named}")
    limits = "limits: {maxMessages: 1, overflow: DropOldest}"
    apply("named", f"pattern: ^named, defaults: {{{limits}, delivery: {{maxDeliveries: 50}}}}")
    assert setting("named.own", "limits.overflow") == ("Reject", "declaration", "")
    assert setting("named.own", "delivery.maxDeliveries") == ("20", "declaration", "")
    assert setting("named.not", "limits.overflow") == ("DropOldest", "policy", "named")
    assert setting("named.not", "delivery.maxDeliveries") == ("50", "policy", "named")
    run("policy delete named")


@case
def the_highest_defaults_and_all_ceilings_hold_and_describe_names_them() -> None:
    apply("low", "pattern: ^jobs, defaults: {limits: {maxBytes: 1Ki}}, alerts: {backlog: 9}")
    apply("high", "pattern: ^jobs, priority: 1, defaults: {delivery: {maxDeliveries: 50}}")
    apply("cap", "pattern: ^jobs, priority: -1, ceilings: {expiry: {after: 10ms}}")
    for _ in range(2):
        run("declare queue/jobs --set expiry.after=24h --set limits.maxMessages=7")
    assert setting("jobs", "expiry.after") == ("10ms", "ceiling", "cap")
    assert setting("jobs", "delivery.maxDeliveries") == ("50", "policy", "high")
    assert setting("jobs", "alerts.backlog") == ("9", "policy", "low")
    assert setting("jobs", "limits.maxMessages") == ("7", "declaration", "")
    assert setting("jobs", "limits.overflow") == ("Reject", "protocol", "")
    assert "limits.maxBytes" not in described("jobs")["effective"]
    assert "after: 10ms" in run("export")
    assert api("GET", "operator-policies/%2F/cap")["definition"] == {"message-ttl": 10}
    run("publish queue/jobs --message a")
    until(lambda: "1 expired" in run("describe queue/jobs"))


@case
def a_dry_run_counts_what_the_policy_then_drops() -> None:
    channel, spec = connect(), "pattern: ^dry, ceilings: {limits: {maxMessages: 3}}"
    channel.queue_declare("dry.drops", durable=True)
    channel.queue_declare("dry.refuses", durable=True, arguments={"x-overflow": "reject-publish"})
    publish(channel, "dry.drops", "abcdefgh")
    publish(channel, "dry.refuses", "abcdefgh")
    outcome = apply("dry", spec, "--dry-run")
    assert (outcome["changed_queues"], outcome["total"]["dropped"]) == (2, 5)
    assert not apply("dry", spec)["existed"]
    publish(channel, "dry.drops", "i")
    assert (drain(channel, "dry.drops"), ready(channel, "dry.refuses")) == ("ghi", 8)


@case
def queues_of_sqs_read_back_as_declared_and_keep_their_order() -> None:
    limits = "limits: {maxMessages: 1, overflow: DropOldest}"
    apply("sqs", f"pattern: ^sqs, defaults: {{expiry: {{after: 1h}}, {limits}}}")
    own = {"MessageRetentionPeriod": "86400"}
    for _ in range(2):
        url = sqs("CreateQueue", QueueName="sqs", Attributes=own)["QueueUrl"]
    sqs("SetQueueAttributes", QueueUrl=url, Attributes={"VisibilityTimeout": "5"})
    for body in "ab":
        sqs("SendMessage", QueueUrl=url, MessageBody=body)
    assert sqs("ReceiveMessage", QueueUrl=url)["Messages"][0]["Body"] == "b"
    assert sqs("GetQueueAttributes", QueueUrl=url, AttributeNames=[*own])["Attributes"] == own
    sqs("CreateQueue", QueueName="sqs.fifo", Attributes={"FifoQueue": "true"})
    assert setting("sqs.fifo", "limits.overflow")[0] == "Reject"


@case
def a_policy_of_rabbitmq_spares_a_queue_of_sqs_and_says_so() -> None:
    url = sqs("CreateQueue", QueueName="idle-sqs")["QueueUrl"]
    connect().queue_declare("idle-amqp", durable=True)
    api("PUT", "policies/%2F/idle", 201, {"pattern": "^idle", "definition": {"expires": 1}})
    until(lambda: "idle-amqp" not in run("list"))
    assert url in sqs("ListQueues")["QueueUrls"]
    outcome = apply("named", "pattern: ^idle, amqpTypes: [Classic], defaults: {}", "--dry-run")
    [skipped] = outcome["skipped"]
    assert skipped.endswith("other protocols, or has subject rules: queue/default/idle-sqs")


@case
def a_shared_subscription_takes_limits_and_alerts_and_never_refuses() -> None:
    defaults = "defaults: {unusedTTL: 1ms, limits: {maxMessages: 2, overflow: Reject}}"
    apply("shared", f"pattern: '^share:', {defaults}, alerts: {{oldest: 26h}}")
    device, acks = mqtt.Client(CallbackAPIVersion.VERSION2, "d", clean_session=False), []
    device.on_subscribe = lambda *ack: acks.append(ack)
    device.connect("127.0.0.1", MQTT)
    device.subscribe("$share/g/t", 1)
    until(lambda: not device.loop(0.05) and acks)
    device.disconnect()
    channel = connect()
    until(lambda: not channel.queue_declare("share:g:t", passive=True).method.consumer_count)
    for body in "abcd":
        channel.basic_publish("amq.topic", "t", body)
    assert ready(channel, "share:g:t") == 2
    assert setting("share:g:t", "alerts.oldest") == ("26h", "policy", "shared")


@case
def an_imported_queue_has_the_lower_limit_and_takes_its_old_declaration() -> None:
    channel = connect()
    channel.queue_declare("imported", durable=True, arguments={"x-max-length": 9})
    publish(channel, "imported", "abc")
    assert drain(channel, "imported") == "c"
    assert "topology file" in api("DELETE", "policies/%2F/short", 403)["reason"]


@case
def a_wrong_policy_is_refused_with_its_fault() -> None:
    faults: list[tuple[dict[str, object], str]] = [
        ({"pattern": "^a(b"}, "character 3"),
        ({"pattern": "a" * 1025}, "1024"),
        ({"pattern": "a" * 9000}, "8192 bytes"),
        ({"priority": 1 << 40}, "priority"),
        ({"apply-to": "topics"}, "apply-to"),
        ({"apply-to": "classic_queues", "definition": {"delivery-limit": 1}}, "no type of queue"),
        ({"definition": {"max-length": 0}}, "max-length cannot be 0"),
        ({"definition": {"message-ttl": (1 << 64) - 1}}, "10 years"),
        ({"definition": {"federation-upstream": "a"}}, "federation-upstream"),
        ({"definition": {"max-age": "soon"}}, "max-age"),
    ]
    for fields, words in faults:
        reply = api("PUT", "policies/%2F/wrong", 400, {"pattern": "^$", "definition": {}} | fields)
        assert words in reply["reason"], reply
    api("GET", "policies/%2F/wrong", 404)


@case
def the_web_ui_shows_policies_as_text() -> None:
    connect().queue_declare("<i>", durable=True)
    api("PUT", "policies/%2F/%3Cs%3E", 201, {"pattern": "<i>", "definition": {"max-length": 4}})
    for path in ["policies", "queue?ns=default&name=%3Ci%3E&tab=settings"]:
        code, page = fetch(UI, f"GET /{path}", None, {})
        assert (code, "&lt;s&gt;" in page, "<s>" in page) == (200, True, False), page


main()
