"""Runs everyday clients against a broker and the chart's alerts, at normal speed. Nothing may need
a look while they are healthy. Then each is broken in turn, and has to be named in time.

Arguments: the broker's binary, the directory with the jars, and the healthy seconds.
"""

import json
import os
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.parse
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import boto3
from celery import Celery
from confluent_kafka import Producer
from paho.mqtt.client import Client
from paho.mqtt.enums import CallbackAPIVersion

HERE = Path(__file__).resolve().parent
RULES = HERE.parents[2] / "charts/millrace/monitoring/rules.yaml"
FRONTS = ["amqp", "kafka", "mqtt", "sqs"]
# More than an inbox holds.
FLOOD = 1100


def pause(seconds: float) -> None:
    time.sleep(max(seconds, 0))  # the pace of a client, or polls


def celery(port: int) -> Any:
    app = Celery(broker=f"amqp://127.0.0.1:{port}", backend="rpc://")
    app.conf.update(task_acks_late=True, worker_prefetch_multiplier=1)
    app.task(name="work")(pause)
    return app


class Site:
    def __init__(self, stack: ExitStack) -> None:
        self.stack = stack
        self.binary, jars = sys.argv[1:3]
        self.java = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", f"{jars}/*"]
        self.broken: set[str] = set()
        self.threads: list[threading.Thread] = []
        self.port: dict[str, int] = {}
        with ExitStack() as held:
            for name in [*FRONTS, "grpc", "control", "metrics", "prometheus", "connect"]:
                free = held.enter_context(socket.create_server(("127.0.0.1", 0)))
                self.port[name] = free.getsockname()[1]

    def at(self, name: str) -> str:
        return f"127.0.0.1:{self.port[name]}"

    def spawn(self, *command: str) -> subprocess.Popen[bytes]:
        process = subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *command], stdout=sys.stderr)
        self.stack.enter_context(process)
        self.stack.callback(process.kill)
        return process

    def every(self, seconds: float, step: Callable[[], object], unless: str = "") -> None:
        def repeat() -> None:
            while True:
                began = time.monotonic()
                if unless not in self.broken:
                    step()
                pause(began + seconds - time.monotonic())

        self.threads.append(threading.Thread(target=repeat, daemon=True))
        self.threads[-1].start()

    def command(self, line: str) -> bytes:
        server = ["--server", f"http://{self.at('grpc')}"]
        return subprocess.check_output([self.binary, *line.split(), *server])

    def findings(self) -> dict[str, Any]:
        assert all(thread.is_alive() for thread in self.threads), "a client has failed"
        found = json.loads(self.command("overview --json --rows 100"))["findings"]
        # A busy machine can cause NoLeader.
        return {it["about"].split("/", 2)[-1]: it for it in found if it["name"] != "NoLeader"}

    def query(self, expression: str) -> Any:
        url = f"http://{self.at('prometheus')}/api/v1/query?query={urllib.parse.quote(expression)}"
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(url, timeout=60) as response:
            return json.load(response)["data"]["result"]


def until(what: str, seconds: float, found: Callable[[], Any]) -> Any:
    end = time.monotonic() + seconds
    while not (result := found()):
        assert time.monotonic() < end, f"waited {seconds} s in vain for {what}"
        pause(2)
    return result


def start_servers(site: Site) -> None:
    line = (
        f"serve --data-dir data --ready-file ready --client-objects 99 --listen {site.at('grpc')}"
    )
    line += "".join(f" --{it}-listen {site.at(it)}" for it in [*FRONTS, "control", "metrics"])
    site.spawn(site.binary, *line.split())
    until("the broker", 120, Path("ready").exists)
    target = {"targets": [site.at("metrics")], "labels": {"broker_cluster": "main"}}
    config = {
        "global": {"scrape_interval": "10s", "evaluation_interval": "10s"},
        "rule_files": [str(RULES)],
        "scrape_configs": [{"job_name": "brokers", "static_configs": [target]}],
    }
    Path("prometheus.yml").write_text(json.dumps(config))
    options = "--config.file=prometheus.yml --storage.tsdb.path=series --log.level=warn"
    site.spawn("prometheus", *options.split(), f"--web.listen-address={site.at('prometheus')}")


def start_celery(site: Site) -> subprocess.Popen[bytes]:
    """Quick tasks whose results nobody fetches, and reports that take 90 s each."""
    worker = [sys.executable, str(HERE / "everyday.py"), "worker", str(site.port["amqp"])]
    quick = site.spawn(*worker, "mails")
    site.spawn(*worker, "reports")
    queues = [b"/mails ", b"/reports "]
    until("the workers", 300, lambda: all(it in site.command("list") for it in queues))
    send = celery(site.port["amqp"]).send_task
    site.every(2, lambda: send("work", [0], queue="mails"))
    site.every(300, lambda: [send("work", [90], queue="reports") for _ in range(3)])
    return quick


def start_connect(site: Site) -> None:
    """A sink that commits once a minute, and hangs when its pipe is not read."""
    site.command("declare topic/clicks")
    os.mkfifo("sink")
    pipe = os.open("sink", os.O_RDWR)
    site.every(0.2, lambda: os.read(pipe, 1 << 20), unless="connect")
    converter = "org.apache.kafka.connect.storage.StringConverter"
    worker = (
        f"bootstrap.servers={site.at('kafka')} listeners=http://{site.at('connect')}"
        f" key.converter={converter} value.converter={converter}"
        " offset.storage.file.filename=offsets plugin.discovery=service_load"
    )
    sink = "name=archive connector.class=FileStreamSink topics=clicks file=sink"
    files = {"worker.properties": worker, "sink.properties": sink}
    for name, settings in files.items():
        Path(name).write_text(settings.replace(" ", "\n"))
    site.spawn(*site.java, "org.apache.kafka.connect.cli.ConnectStandalone", *files)
    producer = Producer({"bootstrap.servers": site.at("kafka")})

    def click() -> None:
        producer.produce("clicks", b"x" * 20_000)
        assert producer.flush(60) == 0

    site.every(1, click)


def start_poller(site: Site) -> None:
    """Empties its queue once a minute."""
    keys = {"aws_access_key_id": "any", "aws_secret_access_key": "any"}
    sqs = boto3.client("sqs", "us-east-1", endpoint_url=f"http://{site.at('sqs')}", **keys)
    url = sqs.create_queue(QueueName="invoices")["QueueUrl"]

    def empty() -> None:
        while got := sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=10).get("Messages"):
            for message in got:
                sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])

    site.every(60, empty, unless="poller")
    site.every(7, lambda: sqs.send_message(QueueUrl=url, MessageBody="invoice"))


def start_devices(site: Site) -> Callable[[], None]:
    """Devices that wake each minute for their commands. Returns what makes them miss some."""

    def connect(name: str, subscription: str) -> Client:
        client = Client(CallbackAPIVersion.VERSION2, name, clean_session=False)
        client.connect("127.0.0.1", site.port["mqtt"])
        client.subscribe(subscription, 1)
        client.loop_start()
        return client

    def wake() -> None:
        for number in range(3):
            device = connect(f"meter-{number}", f"commands/{number}")
            for topic in ["readings", "unheard"]:
                device.publish(f"{topic}/{number}", "7", 1).wait_for_publish(60)
            pause(1)
            device.disconnect()
            device.loop_stop()

    def flood() -> None:
        site.broken.add("devices")
        pause(5)
        for _ in range(FLOOD):
            backend.publish("commands/0", "read", 1)

    backend = connect("backend", "$share/backend/readings/+")
    site.every(60, wake, unless="devices")
    site.every(10, lambda: backend.publish("commands/0", "read", 1))
    return flood


def stay_healthy(site: Site, seconds: int) -> None:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        assert not (found := site.findings()), found
        pause(5)
    # This includes pending alerts, except for those about the machine and the operator.
    others = "Millrace(NoOperator|SlowDisk|DiskFillsUp)"
    assert not (alerts := site.query(f'max_over_time(ALERTS{{alertname!~"{others}"}}[1h])')), alerts
    for queue in ["mails", "reports", "orders", "invoices", ".*backend.*"]:
        settled = f'millrace_queue_settled_messages_total{{name=~"{queue}",outcome="accepted"}}'
        assert site.query(f"increase({settled}[5m]) > 0"), f"{queue} did no work"
    assert site.query('millrace_queue_dead_lettered_messages_total{name="orders.retry"} > 0')
    assert site.query("increase(millrace_group_read_messages_total[5m]) > 0")
    print(f"no finding and no alert in {seconds} s", flush=True)


def run(site: Site) -> None:
    start_servers(site)
    site.spawn(*site.java, str(HERE.parent / "everyday/Retries.java"), str(site.port["amqp"]))
    start_connect(site)
    start_poller(site)
    flood, worker = start_devices(site), start_celery(site)
    stay_healthy(site, int(sys.argv[3]))
    named = set()

    def expect(name: str, verdict: str, seconds: int, labels: str = "") -> None:
        began = time.monotonic()
        found = until(name, seconds, lambda: site.findings().get(name))
        print(f"after {time.monotonic() - began:.0f} s: {found}", flush=True)
        named.add(name)
        assert found["name"] == verdict and set(site.findings()) == named, site.findings()
        labels = labels or f'name="{name}",verdict="{verdict}"'
        until(f"the alert for {name}", 60, lambda: site.query(f"ALERTS{{{labels}}}"))

    worker.kill()
    expect("mails", "NobodyConsumes", 120)
    Path("outage").touch()
    expect("orders", "Failing", 120)
    site.broken.add("connect")
    expect("connect-archive", "ConsumersStuck", 180, 'group="connect-archive"')
    site.broken.add("poller")
    expect("invoices", "NobodyConsumes", 180)
    flood()
    expect("amq.topic", "Dropping", 120, 'alertname="MillraceInboxesOverflow"')


if sys.argv[1] == "worker":
    options = f"--quiet worker -P threads -c 1 -l error -E -Q {sys.argv[3]} -n {sys.argv[3]}@test"
    celery(int(sys.argv[2])).worker_main(options.split())
else:
    os.environ.update(AWS_EC2_METADATA_DISABLED="true", NO_PROXY="*", no_proxy="*")
    with tempfile.TemporaryDirectory() as folder, ExitStack() as processes:
        os.chdir(folder)
        run(Site(processes))
