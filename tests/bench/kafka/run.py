#!/usr/bin/env python3
"""Runs Kafka's own measuring tools against Kafka and Millrace, and prints the ratios.

Needs Java and Maven. The systems run one after the other, each on empty directories.
"""

import argparse
import json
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
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from statistics import median

HERE = Path(__file__).resolve().parent
MILLRACE, KAFKA, UNSYNCED = "Millrace", "Kafka", "Kafka without sync"
RECORD_BYTES = 1024
PARTITIONS = 4
START_SECONDS_MAX = 180
TOOL_SECONDS_MAX = 1800

Figures = dict[str, float]


@dataclass
class Setup:
    """What all runs share."""

    options: argparse.Namespace
    java: list[str]
    payloads: Path


@dataclass
class Cluster:
    """The running brokers of one system."""

    setup: Setup
    brokers: str
    pids: list[int]

    def tool(self, line: str) -> str:
        """Runs a tool of Kafka against the brokers, and returns what it has printed."""
        name, *arguments = line.split()
        command = [*self.setup.java, "-Xmx512m", f"org.apache.kafka.tools.{name}"]
        command += ["--bootstrap-server", self.brokers, *arguments]
        done = subprocess.run(command, capture_output=True, text=True, timeout=TOOL_SECONDS_MAX)
        if done.returncode != 0:
            raise RuntimeError(f"{line}\n{done.stdout}{done.stderr}")
        return done.stdout

    def processor_seconds(self) -> float:
        """Returns the processor time of all brokers so far."""
        stats = [Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2] for pid in self.pids]
        ticks = sum(int(field) for stat in stats for field in stat.split()[11:13])
        return ticks / os.sysconf("SC_CLK_TCK")

    @contextmanager
    def topic(self, name: str, partitions: int) -> Iterator[None]:
        """Creates a topic as soon as the brokers serve, and deletes it after the block."""
        create = f"TopicCommand --create --if-not-exists --topic {name} --partitions {partitions}"
        until = time.monotonic() + START_SECONDS_MAX
        while True:
            try:
                self.tool(f"{create} --replication-factor {len(self.pids)}")
                break
            except RuntimeError:
                if time.monotonic() > until:
                    raise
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
    return [*command, "--client-objects=100"]


def kafka(setup: Setup, data: Path, settings: dict[str, object]) -> list[str]:
    """Formats the directory of a broker of Kafka, and returns its command."""
    file = data.with_suffix(".properties")
    settings = settings | {"log.dirs": data}
    file.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    storage = ["kafka.tools.StorageTool", "format", "-t", "millraceAAAAAAAAAAAAAA", "-c", str(file)]
    subprocess.run([*setup.java, *storage], check=True, capture_output=True)
    # These are the options of Kafka's own start script.
    tuning = ["-Xms1g", "-Xmx1g", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20"]
    return [*setup.java, *tuning, "-XX:InitiatingHeapOccupancyPercent=35", "kafka.Kafka", str(file)]


def kafka_settings(system: str, clients: str, peers: list[str], node: int) -> dict[str, object]:
    """Returns the settings of one broker, which is also a controller."""
    settings: dict[str, object] = {
        "process.roles": "broker,controller",
        "node.id": node,
        "controller.quorum.voters": ",".join(f"{n}@{peer}" for n, peer in enumerate(peers)),
        "listeners": f"PLAINTEXT://{clients},CONTROLLER://{peers[node]}",
        "controller.listener.names": "CONTROLLER",
        "min.insync.replicas": len(peers) // 2 + 1,
        "offsets.topic.replication.factor": len(peers),
        "offsets.topic.num.partitions": PARTITIONS,
        "group.initial.rebalance.delay.ms": 0,
        "log.segment.delete.delay.ms": 0,
    }
    return settings | ({"log.flush.interval.messages": 1} if system == KAFKA else {})


@contextmanager
def started(setup: Setup, system: str, nodes: int) -> Iterator[Cluster]:
    """Runs the brokers of a system until the end of the block."""
    home, addresses = setup.payloads.parent, free_addresses(2 * nodes)
    clients, peers = addresses[:nodes], addresses[nodes:]
    with ExitStack() as stack:
        folder, pids = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=home))), []
        for node, address in enumerate(clients):
            data = folder / str(node)
            if system == MILLRACE:
                command = millrace(setup, data, address, peers, node)
            else:
                command = kafka(setup, data, kafka_settings(system, address, peers, node))
            log = stack.enter_context((home / f"{system} {node}.log").open("w"))
            broker = stack.enter_context(subprocess.Popen(command, stdout=log, stderr=log))
            stack.callback(broker.kill)
            pids.append(broker.pid)
        yield Cluster(setup, ",".join(clients), pids)


def last_match(pattern: str, said: str) -> tuple[str, ...]:
    """Returns the groups of the last match of a pattern."""
    matches = list(re.finditer(pattern, said))
    if not matches:
        raise RuntimeError(f"no figures in:\n{said}")
    return matches[-1].groups()


def produce(cluster: Cluster, topic: str, codec: str) -> Figures:
    """Measures one idempotent producer."""
    options, before = cluster.setup.options, cluster.processor_seconds()
    said = cluster.tool(
        f"ProducerPerformance --topic {topic} --num-records {options.records} --throughput -1 "
        f"--payload-file {cluster.setup.payloads} --command-property acks=all "
        f"compression.type={codec} batch.size={options.batch_bytes} enable.metrics.push=false"
    )
    cost = (cluster.processor_seconds() - before) / options.records
    sent, rate = last_match(r"(\d+) records sent, ([\d.]+) records/sec.*99th", said)
    if int(sent) != options.records:
        raise RuntimeError(f"not all records were acknowledged:\n{said}")
    return {"producing, records/s": float(rate), "producing, broker's µs a record": cost * 1e6}


def read(cluster: Cluster, topic: str, group: str) -> tuple[float, float]:
    """Reads a whole topic. Returns when the reader had joined its group, and when it was done."""
    records = cluster.setup.options.records
    said = cluster.tool(
        f"ConsumerPerformance --topic {topic} --group {group} --num-records {records} "
        "--timeout 120000"
    )
    pattern = r", ([\d-]+ [\d:]+), [\d.]+, [\d.]+, (\d+), [\d.]+, -?\d+, (-?\d+),"
    end, count, fetch_ms = last_match(pattern, said)
    if int(count) < records:
        raise RuntimeError(f"not all records were read:\n{said}")
    done = datetime.strptime(end, "%Y-%m-%d %H:%M:%S:%f").timestamp()
    return done - int(fetch_ms) / 1e3, done


def consume(cluster: Cluster, topic: str, readers: int) -> Figures:
    """Measures readers that each read everything, in groups of their own."""
    before, records = cluster.processor_seconds(), readers * cluster.setup.options.records
    with ThreadPoolExecutor(readers) as pool:
        groups = [f"{topic}-{readers}-{reader}" for reader in range(readers)]
        joined, done = zip(
            *pool.map(lambda group: read(cluster, topic, group), groups), strict=True
        )
    cost = (cluster.processor_seconds() - before) / records
    return {
        f"{readers} reading, records/s": records / (max(done) - min(joined)),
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


def one_pass(cluster: Cluster, system: str, number: int) -> Figures:
    """Measures everything once, on new topics."""
    figures: Figures = {}
    for codec in cluster.setup.options.codecs:
        topic = f"{codec}-{number}"
        with cluster.topic(topic, PARTITIONS):
            found = produce(cluster, topic, codec)
            for readers in cluster.setup.options.readers if system != UNSYNCED else []:
                found |= consume(cluster, topic, readers)
        figures |= {f"{codec}: {name}": figure for name, figure in found.items()}
    if system != UNSYNCED:
        with cluster.topic(f"latency-{number}", 1):
            figures |= latency(cluster, f"latency-{number}")
    print(system, len(cluster.pids), number, figures, file=sys.stderr)
    return figures


def write_payloads(file: Path) -> None:
    """Writes lines of JSON, which lz4 shrinks as it does usual events."""
    chance, lines = random.Random(1), []
    for _ in range(1000):
        items = [{"article": chance.getrandbits(40), "state": "ordered"} for _ in range(30)]
        lines.append(json.dumps(items)[:RECORD_BYTES])
    file.write_text("\n".join(lines))


def prepare() -> Setup:
    """Reads the options, and installs what is missing."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    add = parser.add_argument
    add("broker", help="release build of millrace")
    add("directory", type=Path, help="for what is installed, the data and the logs")
    add("--nodes", type=int, nargs="+", default=[1, 3], help="sizes of the clusters")
    add("--codecs", nargs="+", default=["none", "lz4"], help="values of compression.type")
    add("--readers", type=int, nargs="+", default=[1, 10], help="numbers of readers")
    add("--records", type=int, default=500_000, help="records of 1 KiB in each topic")
    add("--round-trips", type=int, default=5000, help="records whose latency is measured")
    add("--batch-bytes", type=int, default=16384, help="batch.size of the producer")
    add("--passes", type=int, default=3, help="runs, of which the median counts")
    add("--warm-up", type=int, default=1, help="runs before those, which do not count")
    add("--synced-only", action="store_true", help="leave out Kafka's default, which does not sync")
    add("--jars", type=Path, help="directory with Kafka's jars, in place of fetching them")
    options = parser.parse_args()
    home = options.directory.resolve() / "kafka"
    home.mkdir(parents=True, exist_ok=True)
    jars = options.jars or home / "jars"
    if not jars.exists():
        fetch = ["mvn", "-q", "-B", "dependency:copy-dependencies", f"-DoutputDirectory={jars}"]
        subprocess.run(fetch, cwd=HERE, check=True)
    write_payloads(home / "payloads.txt")
    return Setup(options, ["java", "-Duser.language=en", "-cp", f"{jars}/*"], home / "payloads.txt")


def main() -> None:
    """Measures, and prints the medians with Millrace's ratio to each."""
    setup = prepare()
    options = setup.options
    others = [KAFKA] if options.synced_only else [KAFKA, UNSYNCED]
    runs: dict[tuple[int, str], dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    for nodes in options.nodes:
        for system in [MILLRACE, *others]:
            with started(setup, system, nodes) as cluster:
                for number in range(options.warm_up + options.passes):
                    figures = one_pass(cluster, system, number)
                    for name in figures if number >= options.warm_up else []:
                        runs[nodes, name][system].append(figures[name])

    print(f"| nodes | | {MILLRACE} |", *(f"{other} | ratio |" for other in others))
    print("|---|---|---:|" + "---:|---:|" * len(others))
    for (nodes, name), found in runs.items():
        own = median(found[MILLRACE])
        cells = [str(nodes), name, f"{own:.2f}"]
        for other in others:
            theirs = median(found[other] or [0])
            cells += [f"{theirs:.2f}", f"{own / theirs:.2f}"] if theirs else ["", ""]
        print("|", " | ".join(cells), "|")


if __name__ == "__main__":
    main()
