#!/usr/bin/env python3
"""Runs Kafka's own measuring tools against Kafka and Millrace, and prints the ratios.

Needs Java and Maven. The systems run one after the other, each on empty directories. All tools run
in one JVM. Each figure goes to stderr as it is measured, and the table of medians to stdout.
"""

import argparse
import itertools
import json
import math
import os
import random
import re
import socket
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from statistics import median

# Brokers get the environment of the image.
AS_IN_IMAGE = ["env", "MALLOC_MMAP_THRESHOLD_=131072"]
HERE = Path(__file__).resolve().parent
MILLRACE, KAFKA, UNSYNCED = "Millrace", "Kafka", "Kafka without sync"
RECORD_BYTES = 1024
PARTITIONS = 4
START_SECONDS_MAX = 180
# Millrace runs first, so its passes do not count until the JVM has compiled the tools.
CLIENT_WARM_UP_SECONDS = 15
# A measurement reads its topic at least this often, so that a single reader takes long enough.
READS_MIN = 3
# The brokers are idle if they take at most this part of a core during one look.
IDLE_LOAD, LOOK_SECONDS, LOOKS_MAX = 0.25, 0.2, 10

Figures = dict[str, float]
# The results of the passes, by figure and system.
Runs = dict[str, dict[str, list[float]]]


@dataclass
class Setup:
    """What all runs share."""

    options: argparse.Namespace
    java: list[str]
    payloads: Path
    tools: subprocess.Popen[str]


@dataclass
class Cluster:
    """The running brokers of one system."""

    setup: Setup
    brokers: str
    pids: list[int]

    @property
    def records(self) -> int:
        """The number of records in a topic."""
        return int(self.setup.options.records) // len(self.pids)

    def tool(self, *lines: str) -> str:
        """Runs tools of Kafka at the same time, and returns what they have printed."""
        tools, said = self.setup.tools, ""
        assert tools.stdin
        assert tools.stdout
        commands = [line.replace(" ", f" --bootstrap-server {self.brokers} ", 1) for line in lines]
        print(";".join(commands), file=tools.stdin, flush=True)
        for line in tools.stdout:
            if line == "done\n":
                return said
            said += line
        raise RuntimeError(f"{lines[0]}\n{said}")

    def processor_seconds(self) -> float:
        """Returns the processor time of all brokers so far."""
        stats = [Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2] for pid in self.pids]
        ticks = sum(int(field) for stat in stats for field in stat.split()[11:13])
        return ticks / os.sysconf("SC_CLK_TCK")

    def settled_seconds(self) -> float:
        """Like `processor_seconds`, after the work that the brokers do behind their answers."""
        seconds = self.processor_seconds()
        for _ in range(LOOKS_MAX):
            time.sleep(LOOK_SECONDS)  # polls
            before, seconds = seconds, self.processor_seconds()
            if seconds - before <= IDLE_LOAD * LOOK_SECONDS:
                break
        return seconds

    @contextmanager
    def topic(self, name: str, partitions: int, system: str) -> Iterator[None]:
        """Creates a topic, and deletes it after the block."""
        self.tool(
            f"TopicCommand --create --topic {name} --partitions {partitions} "
            f"--replication-factor {len(self.pids)}"
            + (" --config flush.messages=1" if system == KAFKA else "")
        )
        # Otherwise a sync would wait for what an earlier measurement has left in the page cache.
        os.sync()
        yield
        self.tool(f"TopicCommand --delete --topic {name}")


def free_addresses(count: int) -> list[str]:
    """Returns addresses on the loopback interface whose ports are free now."""
    with ExitStack() as stack:
        sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
        return [f"127.0.0.1:{stack.enter_context(one).getsockname()[1]}" for one in sockets]


def millrace(setup: Setup, data: Path, clients: str, peers: list[str], node: int) -> list[str]:
    """Returns the command for a broker of Millrace with its defaults."""
    command = [setup.options.broker, "serve", f"--data-dir={data}", f"--kafka-listen={clients}"]
    command += [f"--{kind}listen=127.0.0.1:0" for kind in ("", "control-", "metrics-")]
    if len(peers) > 1:
        command += [f"--peer-listen={peers[node]}", f"--peer-advertise={peers[node]}"]
        command += [f"--peers={','.join(peers)}"]
    return [*AS_IN_IMAGE, *command, "--client-objects=100"]


def kafka(setup: Setup, data: Path, settings: dict[str, object]) -> list[str]:
    """Formats the directory of a broker of Kafka, and returns its command."""
    file = data.with_suffix(".properties")
    settings = settings | {"log.dirs": data}
    if setup.options.transactions:
        # The logs of transactions and of offsets have to sync, too.
        settings["log.flush.interval.messages"] = 1
    file.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    storage = ["kafka.tools.StorageTool", "format", "-t", "millraceAAAAAAAAAAAAAA", "-c", str(file)]
    subprocess.run([*setup.java, *storage], check=True, capture_output=True)
    # These are the options of Kafka's own start script.
    tuning = ["-Xms1g", "-Xmx1g", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20"]
    tuning += ["-XX:InitiatingHeapOccupancyPercent=35", "-Dlog4j2.level=INFO"]
    return [*setup.java, *tuning, "kafka.Kafka", str(file)]


def kafka_settings(clients: str, peers: list[str], node: int) -> dict[str, object]:
    """Returns the settings of one broker, which is also a controller."""
    return {
        "process.roles": "broker,controller",
        "node.id": node,
        "controller.quorum.voters": ",".join(f"{n}@{peer}" for n, peer in enumerate(peers)),
        "listeners": f"PLAINTEXT://{clients},CONTROLLER://{peers[node]}",
        "controller.listener.names": "CONTROLLER",
        "min.insync.replicas": len(peers) // 2 + 1,
        "offsets.topic.replication.factor": len(peers),
        "offsets.topic.num.partitions": PARTITIONS,
        "transaction.state.log.replication.factor": len(peers),
        "transaction.state.log.min.isr": len(peers) // 2 + 1,
        "transaction.state.log.num.partitions": PARTITIONS,
        "group.initial.rebalance.delay.ms": 0,
        "log.segment.delete.delay.ms": 0,
    }


def await_start(log: Path, system: str) -> None:
    """Waits until a broker has logged that it serves."""
    mark = "ready" if system == MILLRACE else "Kafka Server started"
    until = time.monotonic() + START_SECONDS_MAX
    while mark not in log.read_text():
        if time.monotonic() > until:
            raise RuntimeError(f"a broker has not started: see {log}")
        time.sleep(LOOK_SECONDS)  # polls


@contextmanager
def started(setup: Setup, system: str, nodes: int) -> Iterator[Cluster]:
    """Runs the brokers of a system until the end of the block."""
    home, addresses = setup.payloads.parent, free_addresses(2 * nodes)
    clients, peers = addresses[:nodes], addresses[nodes:]
    logs = [home / f"{system} {node}.log" for node in range(nodes)]
    with ExitStack() as stack:
        folder, pids = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=home))), []
        for node, address in enumerate(clients):
            data = folder / str(node)
            if system == MILLRACE:
                command = millrace(setup, data, address, peers, node)
            else:
                command = kafka(setup, data, kafka_settings(address, peers, node))
            log = stack.enter_context(logs[node].open("w"))
            broker = stack.enter_context(subprocess.Popen(command, stdout=log, stderr=log))
            stack.callback(broker.kill)
            pids.append(broker.pid)
        for file in logs:
            await_start(file, system)
        yield Cluster(setup, ",".join(clients), pids)


def last_match(pattern: str, said: str) -> tuple[str, ...]:
    """Returns the groups of the last match of a pattern."""
    matches = list(re.finditer(pattern, said))
    if not matches:
        raise RuntimeError(f"no figures in:\n{said}")
    return matches[-1].groups()


def produce(cluster: Cluster, topic: str, codec: str) -> Figures:
    """Measures one idempotent producer."""
    setup, before = cluster.setup, cluster.settled_seconds()
    said = cluster.tool(
        f"ProducerPerformance --topic {topic} --num-records {cluster.records} --throughput -1 "
        f"--payload-file {setup.payloads.name} --command-property acks=all "
        f"compression.type={codec} batch.size={setup.options.batch_bytes} enable.metrics.push=false"
    )
    cost = (cluster.settled_seconds() - before) / cluster.records
    sent, rate = last_match(r"(\d+) records sent, ([\d.]+) records/sec.*99th", said)
    if int(sent) != cluster.records:
        raise RuntimeError(f"not all records were acknowledged:\n{said}")
    return {"producing, records/s": float(rate), "producing, broker's µs a record": cost * 1e6}


def read(cluster: Cluster, topic: str, groups: list[str]) -> float:
    """Reads a topic in each group. Returns the seconds from the first join to the last record."""
    line = f"ConsumerPerformance --topic {topic} --num-records {cluster.records} --timeout 120000"
    said = cluster.tool(*(f"{line} --group {group}" for group in groups))
    rows = re.findall(r", ([\d-]+ [\d:]+), [\d.]+, [\d.]+, (\d+), [\d.]+, -?\d+, (-?\d+),", said)
    if [int(count) for _, count, _ in rows] != [cluster.records] * len(groups):
        raise RuntimeError(f"not each record was read once:\n{said}")
    done = [datetime.strptime(end, "%Y-%m-%d %H:%M:%S:%f").timestamp() for end, _, _ in rows]
    return max(done) - min(end - int(row[2]) / 1e3 for end, row in zip(done, rows, strict=True))


def consume(cluster: Cluster, topic: str, readers: int) -> Figures:
    """Measures readers that each read everything, in groups of their own."""
    before, turns, seconds = cluster.processor_seconds(), math.ceil(READS_MIN / readers), 0.0
    for turn in range(turns):
        groups = [f"{topic}-{readers}-{turn}-{reader}" for reader in range(readers)]
        seconds += read(cluster, topic, groups)
    records = turns * readers * cluster.records
    cost = (cluster.processor_seconds() - before) / records
    return {
        f"{readers} reading, records/s": records / seconds,
        f"{readers} reading, broker's µs a record": cost * 1e6,
    }


def latency(cluster: Cluster, topic: str) -> Figures:
    """Measures single records from producer to consumer. The tool has whole ms for percentiles."""
    said = cluster.tool(
        f"EndToEndLatency --topic {topic} --num-records {cluster.setup.options.round_trips} "
        f"--producer-acks all --record-size {RECORD_BYTES}"
    )
    mean, p99 = last_match(r"Avg latency: ([\d.]+) ms\s+.* 99th = (\d+),", said)
    return {"end to end, mean ms": float(mean), "end to end, p99 ms": float(p99)}


def transact(cluster: Cluster, topic: str, producers: int) -> Figures:
    """Measures transactional producers with one consumer, in a JVM of their own."""
    setup, seconds = cluster.setup, cluster.setup.options.seconds
    command = [*setup.java, "-XX:+UseParallelGC", str(HERE / "Transactions.java"), cluster.brokers]
    command += [topic, str(producers), str(seconds)]
    said = subprocess.check_output(command, text=True, timeout=2 * seconds + START_SECONDS_MAX)
    found = last_match(r"([\d.]+) a second, p50 ([\d.]+) ms, p99 ([\d.]+) ms", said)
    names = ["transactions/s", "commit to consumer, p50 ms", "commit to consumer, p99 ms"]
    pairs = zip(names, found, strict=True)
    return {f"{producers} producing: {name}": float(figure) for name, figure in pairs}


def one_pass(cluster: Cluster, system: str, number: int) -> Iterator[tuple[str, float]]:
    """Measures everything once, on new topics."""
    options, is_synced = cluster.setup.options, system != UNSYNCED
    if options.transactions:
        for producers in options.transactions:
            topic = f"transactions-{producers}-{number}"
            with cluster.topic(topic, PARTITIONS, system):
                yield from transact(cluster, topic, producers).items()
        return
    for codec in options.codecs:
        topic = f"{codec}-{number}" if is_synced else f"{codec}-unsynced-{number}"
        with cluster.topic(topic, PARTITIONS, system):
            found = produce(cluster, topic, codec)
            for readers in options.readers if is_synced else []:
                found |= consume(cluster, topic, readers)
        yield from ((f"{codec}: {name}", figure) for name, figure in found.items())
    if is_synced:
        with cluster.topic(f"latency-{number}", 1, system):
            yield from latency(cluster, f"latency-{number}").items()


def measure(setup: Setup, systems: list[str], nodes: int, runs: Runs) -> None:
    """Adds the figures of one cluster. Kafka's has topics that sync, and topics that do not."""
    options, counted = setup.options, 0
    warm_up = CLIENT_WARM_UP_SECONDS if systems == [MILLRACE] else options.warm_up * nodes
    with started(setup, systems[0], nodes) as cluster:
        began, numbers = time.monotonic(), itertools.count()
        while counted < options.passes:
            number, is_counted = next(numbers), time.monotonic() - began >= warm_up
            counted += is_counted
            for system in systems:
                label = f"{system}, {nodes} nodes, {'counted' if is_counted else 'warm-up'}"
                for name, figure in one_pass(cluster, system, number):
                    seconds = time.monotonic() - began
                    print(f"{seconds:4.0f} s  {label}: {name} {figure:.2f}", file=sys.stderr)
                    runs[name][system] += [figure] if is_counted else []


def write_payloads(file: Path) -> None:
    """Writes lines of JSON, which lz4 shrinks as it does usual events."""
    chance, lines = random.Random(1), []
    for _ in range(1000):
        items = [{"article": chance.getrandbits(40), "state": "ordered"} for _ in range(30)]
        lines.append(json.dumps(items)[:RECORD_BYTES])
    file.write_text("\n".join(lines))


@contextmanager
def prepared() -> Iterator[Setup]:
    """Reads the options, installs what is missing, and runs the JVM of the tools."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    add = parser.add_argument
    add("broker", help="release build of millrace")
    add("directory", type=Path, help="for what is installed, the data and the logs")
    add("--nodes", type=int, nargs="+", default=[1, 3], help="sizes of the clusters")
    add("--codecs", nargs="+", default=["none", "lz4"], help="values of compression.type")
    add("--readers", type=int, nargs="+", default=[1, 10], help="numbers of readers")
    add("--records", type=int, default=600_000, help="records in a topic, divided by the nodes")
    add("--round-trips", type=int, default=5000, help="records whose latency is measured")
    add("--batch-bytes", type=int, default=16384, help="batch.size of the producer")
    add("--passes", type=int, default=3, help="runs, of which the median counts")
    add("--warm-up", type=int, default=120, help="seconds before those, for each Kafka broker")
    add("--synced-only", action="store_true", help="leave out Kafka's default, which does not sync")
    add("--transactions", type=int, nargs="+", help="measure only these, with so many producers")
    add("--seconds", type=int, default=10, help="length of one measurement of transactions")
    add("--jars", type=Path, help="directory with Kafka's jars, in place of fetching them")
    options = parser.parse_args()
    home = options.directory.resolve() / "kafka"
    home.mkdir(parents=True, exist_ok=True)
    jars = (options.jars or home / "jars").resolve()
    if not jars.exists():
        fetch = ["mvn", "-q", "-B", "dependency:copy-dependencies", f"-DoutputDirectory={jars}"]
        subprocess.run(fetch, cwd=HERE, check=True)
    write_payloads(home / "payloads.txt")
    java = ["java", "-Duser.language=en", "-cp", f"{jars}/*"]
    command = [*java, "-Xms2g", "-Xmx2g", "-XX:+UseParallelGC", str(HERE / "Tools.java")]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, cwd=home, stdin=pipe, stdout=pipe, text=True) as tools:
        try:
            yield Setup(options, java, home / "payloads.txt", tools)
        finally:
            tools.kill()


def main() -> None:
    """Measures, and prints the medians with Millrace's ratio to each."""
    with prepared() as setup:
        is_synced = setup.options.synced_only or setup.options.transactions
        others = [KAFKA] if is_synced else [KAFKA, UNSYNCED]
        print(f"| nodes | | {MILLRACE} |", *(f"{other} | ratio |" for other in others))
        print("|---|---|---:|" + "---:|---:|" * len(others))
        for nodes in setup.options.nodes:
            runs: Runs = defaultdict(lambda: defaultdict(list))
            measure(setup, [MILLRACE], nodes, runs)
            measure(setup, others, nodes, runs)
            for name, found in runs.items():
                own = median(found[MILLRACE])
                cells = [str(nodes), name, f"{own:.2f}"]
                for other in others:
                    theirs = median(found[other] or [0])
                    cells += [f"{theirs:.2f}", f"{own / theirs:.2f}"] if theirs else ["", ""]
                print("|", " | ".join(cells), "|", flush=True)


if __name__ == "__main__":
    main()
