"""Runs one of Kafka's programs that need compaction or transactions, and checks what it has done.

Arguments: the scenario, one or two brokers, `--`, and the command `java` with its class path.
"""

import json
import os
import re
import shutil
import signal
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
CONNECT_TOPICS = ["config", "offset", "status"]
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


def read_until(broker: str, topic: str, has_all: Callable[[list[Record]], bool]) -> list[Record]:
    """Reads partition 0 from its start until `has_all` holds, and returns keys and values."""
    until(f"{topic} exists", lambda: topic in topics(broker))
    reader = consumer(broker)
    reader.assign([TopicPartition(topic, 0, 0)])
    records: list[Record] = []

    def is_done() -> bool:
        found = reader.consume(1000, 1)
        records.extend((one.key(), one.value()) for one in found if not one.error())
        return has_all(records)

    until(f"{topic} has its records", is_done)
    reader.close()
    return records


def read(broker: str, topic: str, count: int) -> list[Record]:
    return read_until(broker, topic, lambda records: len(records) >= count)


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


def streams(guarantee: str = "at_least_once") -> None:
    create(BROKER, [NewTopic(name, 2) for name in SMOKE_TOPICS.split()])
    settings: dict[str, object] = {
        "bootstrap.servers": BROKER,
        "processing.guarantee": guarantee,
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


def streams_exactly_once() -> None:
    streams("exactly_once_v2")


def copier() -> None:
    """The copier aborts at random and is killed twice. Each record is copied once, in order."""
    create(BROKER, [NewTopic("originals", 1), NewTopic("copies", 1)])
    records: list[Record] = [(None, b"%d" % n) for n in range(2000)]
    produce("originals", records)
    line = (
        f"tools.TransactionalMessageCopier --broker-list {BROKER} --transactional-id copier"
        " --input-topic originals --input-partition 0 --output-topic copies"
        " --consumer-group copier --transaction-size 50 --enable-random-aborts"
    )
    for _ in range(2):
        with subprocess.Popen(java(line), stdout=subprocess.PIPE, text=True) as process:
            assert process.stdout
            for _ in range(8):
                assert process.stdout.readline(), "the copier has ended"
            process.kill()
    output(line)
    records.append((None, b"last"))
    produce("copies", records[-1:])
    assert read_until(BROKER, "copies", lambda found: records[-1] in found) == records


def transactions_tool() -> None:
    """Kafka's tool shows an open transaction, and ends it."""
    create(BROKER, [NewTopic("held", 1)])
    own: dict[str, Any] = {"transactional.id": "slow", "transaction.timeout.ms": 600_000}
    producer = Producer({"bootstrap.servers": BROKER, **own})
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce("held", b"undecided")
    assert producer.flush(60) == 0
    produce("held", [(None, b"behind")])
    tool = f"tools.TransactionsCommand --bootstrap-server {BROKER}"
    listed = re.search(r"slow\s+\d+\s+(\d+)\s+Ongoing", output(f"{tool} list"))
    assert listed
    said = output(f"{tool} describe --transactional-id slow")
    assert re.search(r"Ongoing\s+600000\s.*held-0", said), said
    said = output(f"{tool} describe-producers --topic held --partition 0")
    assert re.search(rf"(?m)^{listed[1]}\s.*\s0\s*$", said), said
    output(f"{tool} forceTerminateTransaction --transactionalId slow")
    assert read(BROKER, "held", 1) == [(None, b"behind")]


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


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as free:
        return int(free.getsockname()[1])


def connect_worker(group: str, port: int, converter: str) -> str:
    """The class and the arguments of a worker of Connect. Its topics begin with `group`."""
    settings: dict[str, object] = {
        "bootstrap.servers": BROKER,
        "group.id": group,
        "listeners": f"http://127.0.0.1:{port}",
        "plugin.discovery": "service_load",
    }
    for part in ["key", "value"]:
        settings[f"{part}.converter"] = f"org.apache.kafka.connect.{converter}"
        settings[f"{part}.converter.schemas.enable"] = "false"
    for kind in CONNECT_TOPICS:
        settings[f"{kind}.storage.topic"] = f"{group}-{kind}"
        settings[f"{kind}.storage.replication.factor"] = 1
    return f"connect.cli.ConnectDistributed {properties('connect.properties', settings)}"


def connect() -> None:
    """A worker copies a topic, and after its restart goes on from what its topics say."""
    port = free_port()
    worker = connect_worker("connect", port, "converters.ByteArrayConverter")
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
    assert [policy(BROKER, f"connect-{kind}") for kind in CONNECT_TOPICS] == ["compact"] * 3
    produce("lines", lines[2:])
    with running(worker):
        assert read(BROKER, "copy.lines", 3) == lines


@contextmanager
def postgres(port: int) -> Iterator[Callable[[str], None]]:
    """Runs a new PostgreSQL from Debian's package. Yields a function that executes SQL."""
    programs = max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent
    address = ["-h", "127.0.0.1", "-p", str(port)]
    launch = ["setpriv", "--pdeathsig", "QUIT"]

    def execute(sql: str) -> None:
        subprocess.run([programs / "psql", *address, "-XqU", "postgres", "-c", sql], check=True)

    def is_ready() -> bool:
        return subprocess.call([programs / "pg_isready", "-q", *address]) == 0

    with tempfile.TemporaryDirectory() as data:
        if os.getuid() == 0:
            # PostgreSQL refuses to run as root.
            shutil.chown(data, "nobody")
            launch += ["--reuid", "nobody", "--regid", "nogroup", "--clear-groups"]
        create = [f"{programs}/initdb", "--no-sync", "--no-locale", "-EUTF8", "-Atrust"]
        subprocess.run([*launch, *create, "-Upostgres", data], cwd=data, check=True)
        serve = [f"{programs}/postgres", "-D", data, *address, "-k", "", "--wal_level=logical"]
        with subprocess.Popen([*launch, *serve], cwd=data) as server:
            try:
                until("PostgreSQL serves", is_ready)
                yield execute
            finally:
                server.send_signal(signal.SIGQUIT)


def changes(last_id: int) -> list[tuple[int, str | None]]:
    """Waits for a row in Debezium's topic. Returns the id and the operation of each record."""

    def change(record: Record) -> tuple[int, str | None]:
        key, value = record
        return json.loads(key or b"")["id"], None if value is None else json.loads(value)["op"]

    def has_row(records: list[Record]) -> bool:
        return any(change(one)[0] == last_id for one in records)

    return [change(one) for one in read_until(BROKER, "shop.public.orders", has_row)]


def debezium() -> None:
    """A table's changes reach a compacted topic, also those made while the worker is down."""
    port, database_port = free_port(), free_port()
    worker = connect_worker("debezium", port, "json.JsonConverter")
    source = {
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
        "plugin.name": "pgoutput",
        "database.hostname": "127.0.0.1",
        "database.port": database_port,
        "database.user": "postgres",
        "database.dbname": "postgres",
        "topic.prefix": "shop",
        "topic.creation.default.partitions": 1,
        "topic.creation.default.replication.factor": 1,
        "topic.creation.default.cleanup.policy": "compact",
        "topic.creation.default.min.compaction.lag.ms": 3_600_000,
    }
    with postgres(database_port) as execute:
        execute("CREATE TABLE orders (id int PRIMARY KEY, state text)")
        execute("INSERT INTO orders VALUES (1, 'new'), (2, 'new')")
        with running(worker):
            until("a connector is made", lambda: bool(rest(port, "connectors/shop/config", source)))
            changes(2)
            execute("UPDATE orders SET state = 'paid' WHERE id = 1")
            execute("DELETE FROM orders WHERE id = 2")
            execute("INSERT INTO orders VALUES (3, 'new')")
            changes(3)
        execute("INSERT INTO orders VALUES (4, 'new')")
        with running(worker):
            found = changes(4)
    # A change may come twice. A second snapshot would show that the worker has lost its offset.
    wanted = [(1, "r"), (2, "r"), (1, "u"), (2, "d"), (2, None), (3, "c"), (4, "c")]
    assert list(dict.fromkeys(found)) == wanted, found
    assert policy(BROKER, "shop.public.orders") == "compact"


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
    known: list[Callable[[], None]] = [compaction, streams, connect, debezium, mirror]
    known += [streams_exactly_once, copier, transactions_tool]
    scenarios = {one.__name__: one for one in known}
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        scenarios[SCENARIO]()
    print("all good")


if __name__ == "__main__":
    main()
