"""Runs one of Kafka's programs that need compacted topics, and checks what it has done.

Arguments: the scenario, one or two brokers, `--`, and the command `java` with its class path.
"""

from __future__ import annotations

import json
import os
import re
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic

Record = tuple[bytes | None, bytes | None]

PATIENCE_SECONDS = 420
SPLIT = sys.argv.index("--")
SCENARIO, BROKER, *OTHERS = sys.argv[1:SPLIT]
JAVA = sys.argv[SPLIT + 1 :]
SMOKE_TOPICS = (
    "data echo max min min-suppressed min-raw dif sum sws-raw sws-suppressed cnt avg tagg fk"
)


def until(what: str, is_done: Callable[[], bool]) -> None:
    end = time.monotonic() + PATIENCE_SECONDS
    while not is_done():
        assert time.monotonic() < end, f"waited in vain until {what}"
        time.sleep(0.5)  # polls


def properties(name: str, settings: dict[str, object]) -> str:
    Path(name).write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    return name


def java(line: str) -> list[str]:
    """The command for a class below `org.apache.kafka`. The JVM ends with this program."""
    options = ["-Xmx500m", "-Dlog4j2.level=WARN", f"-Djava.io.tmpdir={Path.cwd()}"]
    return ["setpriv", "--pdeathsig", "KILL", *JAVA, *options, *f"org.apache.kafka.{line}".split()]


def output(line: str) -> str:
    done = subprocess.run(java(line), capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout[-4000:] + done.stderr[-4000:]
    return done.stdout


@contextmanager
def running(line: str) -> Iterator[None]:
    with subprocess.Popen(java(line), stdout=sys.stderr) as process:
        try:
            yield
            assert process.poll() is None, f"{line} has ended"
            process.terminate()
            process.wait(PATIENCE_SECONDS)
        finally:
            process.kill()


def create(broker: str, topics: list[NewTopic]) -> None:
    admin = AdminClient({"bootstrap.servers": broker})
    for created in admin.create_topics(topics).values():
        created.result()


def topics(broker: str) -> list[str]:
    admin = AdminClient({"bootstrap.servers": broker})
    return list(admin.list_topics(timeout=60).topics)


def policy(broker: str, topic: str) -> str:
    admin = AdminClient({"bootstrap.servers": broker})
    (described,) = admin.describe_configs([ConfigResource("topic", topic)]).values()
    return str(described.result()["cleanup.policy"].value)


def produce(topic: str, records: list[Record]) -> None:
    producer = Producer({"bootstrap.servers": BROKER})
    for key, value in records:
        producer.produce(topic, value, key)
    assert producer.flush(60) == 0


def consumer(broker: str, group: str = "checker") -> Consumer:
    return Consumer({"bootstrap.servers": broker, "group.id": group, "enable.auto.commit": False})


def read(broker: str, topic: str, count: int) -> list[Record]:
    """Waits for the first records of partition 0, and returns their keys and values."""
    until(f"{topic} exists", lambda: topic in topics(broker))
    reader = consumer(broker)
    reader.assign([TopicPartition(topic, 0, 0)])
    records: list[Record] = []

    def has_all() -> bool:
        found = reader.consume(count - len(records), 1)
        records.extend((one.key(), one.value()) for one in found if not one.error())
        return len(records) == count

    until(f"{topic} has {count} records", has_all)
    reader.close()
    return records


def compaction() -> None:
    said = output(
        f"tools.LogCompactionTester --bootstrap-server {BROKER} --messages 20000 --duplicates 5"
        " --topics 2 --percent-deletes 10 --compression-type lz4 --sleep 70"
    )
    print(said)
    assert "Data verification is completed" in said
    rows = re.search(r"(\d+) rows of data produced, (\d+) rows of data consumed", said)
    assert rows
    # Kafka does not compact the segment that it writes to.
    assert int(rows[2]) < int(rows[1]) or "MILLRACE_KAFKA_CONTROL" in os.environ


def streams() -> None:
    create(BROKER, [NewTopic(name, 2) for name in SMOKE_TOPICS.split()])
    settings: dict[str, object] = {
        "bootstrap.servers": BROKER,
        "processing.guarantee": "at_least_once",
        "replication.factor": 1,
        "repartition.purge.interval.ms": 5000,
        "state.dir": "state",
    }
    smoke = f"streams.tests.StreamsSmokeTest {properties('streams.properties', settings)}"
    with running(f"{smoke} process"):
        said = output(f"{smoke} run")
    print(said[-1500:])
    assert "SUCCESS" in said.splitlines()
    names, reader = topics(BROKER), consumer(BROKER)
    changelogs = [policy(BROKER, name) for name in names if name.endswith("-changelog")]
    assert {"compact", "compact,delete"} == set(changelogs), changelogs
    purged = [TopicPartition(name, 0) for name in names if name.endswith("-repartition")]
    assert any(reader.get_watermark_offsets(one, timeout=60)[0] > 0 for one in purged)
    reader.close()


def rest(port: int, path: str, body: object = None) -> Any:
    """Calls Connect's API; returns `None` while it is not ready."""
    request = urllib.request.Request(f"http://127.0.0.1:{port}/{path}")
    if body is not None:
        request.method, request.data = "PUT", json.dumps(body).encode()
        request.add_header("Content-Type", "application/json")
    try:
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(request, timeout=60) as response:
            return json.load(response)
    except OSError:
        return None


def connect() -> None:
    """A worker copies a topic, and after its restart goes on from what its topics say."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    settings: dict[str, object] = {
        "bootstrap.servers": BROKER,
        "group.id": "connect",
        "listeners": f"http://127.0.0.1:{port}",
        "plugin.discovery": "service_load",
        "key.converter": "org.apache.kafka.connect.converters.ByteArrayConverter",
        "value.converter": "org.apache.kafka.connect.converters.ByteArrayConverter",
    }
    kinds = ["config", "offset", "status"]
    for kind in kinds:
        settings[f"{kind}.storage.topic"] = f"connect-{kind}"
        settings[f"{kind}.storage.replication.factor"] = 1
    worker = f"connect.cli.ConnectDistributed {properties('connect.properties', settings)}"
    source = {
        "connector.class": "org.apache.kafka.connect.mirror.MirrorSourceConnector",
        "source.cluster.alias": "copy",
        "source.cluster.bootstrap.servers": BROKER,
        "target.cluster.bootstrap.servers": BROKER,
        "topics": "lines",
        "replication.factor": 1,
        "offset-syncs.topic.replication.factor": 1,
        "sync.topic.acls.enabled": "false",
    }
    lines: list[Record] = [(b"a", b"one"), (b"b", b"two"), (b"c", b"three")]
    create(BROKER, [NewTopic("lines", 1)])
    produce("lines", lines[:2])
    with running(worker):
        until("a connector is made", lambda: bool(rest(port, "connectors/lines/config", source)))
        read(BROKER, "copy.lines", 2)
    assert [policy(BROKER, f"connect-{kind}") for kind in kinds] == ["compact"] * 3
    produce("lines", lines[2:])
    with running(worker):
        assert read(BROKER, "copy.lines", 3) == lines


def mirror() -> None:
    """A compacted topic moves to the second broker, with the offset of a group."""
    (target,) = OTHERS
    settings = {"cleanup.policy": "compact", "min.compaction.lag.ms": "3600000"}
    create(BROKER, [NewTopic("prices", 1, config=settings)])
    records: list[Record] = [(b"%d" % (n % 7), b"%d" % n if n % 10 else None) for n in range(100)]
    produce("prices", records)
    old, new = consumer(BROKER, "billing"), consumer(target, "billing")
    old.commit(offsets=[TopicPartition("prices", 0, 100)], asynchronous=False)
    flow: dict[str, object] = {
        "clusters": "old,new",
        "old.bootstrap.servers": BROKER,
        "new.bootstrap.servers": target,
        "old->new.enabled": "true",
        "old->new.topics": "prices",
        "new->old.emit.heartbeats.enabled": "false",
        "replication.policy.class": "org.apache.kafka.connect.mirror.IdentityReplicationPolicy",
        "sync.group.offsets.enabled": "true",
        "sync.group.offsets.interval.seconds": 2,
        "emit.checkpoints.interval.seconds": 2,
        "refresh.groups.interval.seconds": 5,
        "sync.topic.acls.enabled": "false",
        "offset.lag.max": 0,
        "plugin.discovery": "service_load",
        "replication.factor": 1,
    }
    for topic in ["config.storage", "offset.storage", "status.storage"]:
        flow[f"{topic}.replication.factor"] = 1
    for topic in ["checkpoints", "heartbeats", "offset-syncs"]:
        flow[f"{topic}.topic.replication.factor"] = 1

    def has_offset() -> bool:
        (found,) = new.committed([TopicPartition("prices", 0)], timeout=60)
        return bool(found.offset == len(records))

    with running(f"connect.mirror.MirrorMaker {properties('mirror.properties', flow)}"):
        assert read(target, "prices", len(records)) == records
        until("the group has its offset", has_offset)
    assert policy(target, "prices") == "compact"
    old.close()
    new.close()


def main() -> None:
    scenarios = {one.__name__: one for one in [compaction, streams, connect, mirror]}
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        scenarios[SCENARIO]()
    print("all good")


if __name__ == "__main__":
    main()
