"""Links across versions. `recorded_broker.py` has the arguments.

The recorded broker is on both sides of links with a second one, which is gone afterwards. Each
namespace ends in another state:

    standby    its link still copies
    forced     was promoted here by force, and its link is deleted
    returned   was handed over to the other broker, and has come back
    left       is handed over
    reclaimed  was handed over, and serves here again without the other broker's consent
"""

import json
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pika
from confluent_kafka import Producer
from recorded_broker import (
    DELAY_MS,
    LIMIT_SECONDS,
    MILLRACE,
    VERB,
    CommandLine,
    expect,
    millrace,
    until,
)

# Links keep the address of their source. No test listens on this one, so later brokers call nobody.
OTHER_HOST = "127.84.0.1"
LISTENERS = ["listen", "control-listen", "metrics-listen", "amqp-listen", "kafka-listen"]
WORK = ["first", "second"]


@contextmanager
def other_broker(directory: Path) -> Iterator[tuple[CommandLine, dict[str, int]]]:
    probes = {name: socket.create_server((OTHER_HOST, 0)) for name in LISTENERS}
    ports = {name: probe.getsockname()[1] for name, probe in probes.items()}
    command = [MILLRACE, "serve", "--shards=2", "--journal-file-size=1Mi", "--disk-reserve=64Ki"]
    command += [f"--data-dir={directory / 'data'}", "--kafka-namespace=standby"]
    command += [f"--{name}={OTHER_HOST}:{port}" for name, port in ports.items()]
    for probe in probes.values():
        probe.close()
    other = CommandLine(*(f"http://{OTHER_HOST}:{ports[name]}" for name in LISTENERS[:2]))
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        try:
            until("the other broker", lambda: other.attempt("list").returncode == 0)
            yield other, ports
        finally:
            process.kill()


def fill(source: CommandLine, namespace: str) -> None:
    """A topic with a group, a queue that is bound to it, and a delayed exchange."""
    for line in [
        "declare topic/events --partitions 1 --retention 0s",
        "declare topic/later --exchange fanout --set delayed=true",
        "declare queue/work",
        "declare queue/due",
        "bind queue/work topic/events",
        "bind queue/due topic/later",
        *(f"publish topic/events --message {text}" for text in WORK),
        "read topic/events --group audit --from earliest --count 1",
        f"publish topic/later --header x-delay={DELAY_MS} --message 'delayed in {namespace}'",
    ]:
        source(f"{line} -n {namespace}")


def link(source: CommandLine, receiver: CommandLine, namespace: str) -> None:
    patterns = f"--topics {namespace}/* --queues {namespace}/*"
    receiver(f"link create {namespace} --source {source.server} {patterns}")
    receiver.await_output(f"peek queue/{namespace}/work", WORK[-1])
    receiver.await_output(f"groups -n {namespace}", "audit")


def write_details(other: CommandLine, kafka_port: int) -> None:
    """What a source tells besides plain messages."""
    for line in [
        "declare queue/failing --ordering Key --set delivery.onFailure=Park"
        " --set delivery.backoff.initial=10m --set delivery.backoff.max=10m",
        "publish queue/failing --key a --message parked",
        "consume queue/failing --count 1 --reject",
        "publish queue/failing --key b --message retried",
        "consume queue/failing --count 1 --retry",
        "pause queue/failing",
        "declare queue/failing-often",
        "publish queue/failing-often --message twice",
        *["consume queue/failing-often --count 1 --retry"] * 2,
        "declare topic/trimmed --partitions 1 --retention 0s",
        "declare topic/latest --partitions 1 --set compaction.maxLag=1s"
        " --set compaction.tombstones=1s",
        "declare topic/replaced --partitions 1",
        "publish topic/replaced --message old",
    ]:
        other(f"{line} -n standby")
    settings = {"bootstrap.servers": f"{OTHER_HOST}:{kafka_port}", "enable.metrics.push": False}
    producer = Producer(settings | {"linger.ms": 1000, "compression.type": "gzip"})
    producer.list_topics("trimmed", LIMIT_SECONDS)
    producer.list_topics("latest", LIMIT_SECONDS)
    for key, value in [("a", "old"), ("b", "gone"), ("a", "new"), ("b", None), ("c", "last")]:
        producer.produce("latest", value, key)
    for _ in range(20):
        producer.produce("trimmed", "packed " * 20)
    expect(producer.flush(LIMIT_SECONDS), 0)
    other("trim topic/standby/trimmed --partition 0 --before 5")
    read = "read topic/standby/latest --from earliest --format raw"
    until("the compaction", lambda: other(read).splitlines() == ["new", "last"])
    other("restore")
    other("resume --all")
    other("publish topic/standby/latest --key d --message skipped")


def write_standby(other: CommandLine, amqp_port: int, directory: Path) -> None:
    link(other, millrace, "standby")
    other("publish topic/standby/later --header x-delay=5000 --message soon")
    millrace.await_output("peek queue/standby/due", "soon")

    other("delete topic/standby/replaced --force")
    other("declare topic/standby/replaced --partitions 1")
    millrace.await_output("link show standby", "SourceReplaced")
    saved = directory / "saved"
    millrace(f"link discard standby --only topic/standby/replaced --save {saved}")
    ready = "link promote standby --dry-run"
    until("the new copy", lambda: millrace.attempt(ready).returncode == 0)

    # A worker holds up a promotion until that is cancelled.
    with pika.BlockingConnection(pika.ConnectionParameters(OTHER_HOST, amqp_port, "standby")) as it:
        assert it.channel().basic_get("due")[0]
        with subprocess.Popen(millrace.command("link promote standby")) as promotion:
            millrace.await_output("link show standby", "workers at the source")
            millrace("link promote standby --cancel")
            promotion.wait(LIMIT_SECONDS)

    millrace("restore")
    millrace("resume --all")
    millrace("link resume standby")
    other("publish queue/standby/work --message resumed")
    millrace.await_output("peek queue/standby/work", "resumed")


def write() -> None:
    with tempfile.TemporaryDirectory() as directory, other_broker(Path(directory)) as started:
        other, ports = started
        for namespace in ["left", "returned"]:
            fill(millrace, namespace)
            link(millrace, other, namespace)
            other(f"link promote {namespace}")
        millrace("declare queue/reclaimed/work")
        other(f"link create reclaimed --source {millrace.server} --queues reclaimed/*")
        other.await_output("list -n reclaimed", "work")
        other("link promote reclaimed")
        millrace("link reclaim --queues reclaimed/*")
        link(other, millrace, "returned")
        millrace("link promote returned")

        fill(other, "forced")
        link(other, millrace, "forced")
        millrace("link promote forced --force")
        millrace("link delete forced")

        fill(other, "standby")
        write_details(other, ports["kafka-listen"])
        write_standby(other, ports["amqp-listen"], Path(directory))


def read() -> None:
    links = json.loads(millrace("link show --json"))
    expect([it["name"] for it in links], ["returned", "standby"])
    for namespace in ["standby", "left"]:
        refused = millrace.attempt(f"publish queue/{namespace}/work --message no")
        assert "read-only" in refused.stderr, refused
    millrace("link promote standby --force")
    millrace("link reclaim --topics left/* --queues left/*")

    for namespace in ["standby", "forced", "returned", "left"]:
        millrace(f"publish topic/{namespace}/events --message new")
        work = [*WORK, *["resumed"] * (namespace == "standby"), "new"]
        expect(millrace.take(f"queue/{namespace}/work", len(work)), work)
        rest = millrace(f"read topic/events -n {namespace} --group audit --count 2 --format raw")
        expect(rest.splitlines(), [WORK[1], "new"])


if __name__ == "__main__":
    {"write": write, "read": read}[VERB]()
