#!/usr/bin/env python3
"""Runs RabbitMQ's PerfTest against its quorum queues and against Millrace (MILLRACE_BIN), and
prints the ratios. One broker runs at a time, with empty data for each row, and shares the cores
with PerfTest. A figure is the median of the seconds of a run, without the first third of them.
"""

import argparse
import csv
import json
import os
import shlex
import statistics
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

PROGRAM = Path(__file__).resolve()
SCRIPTS = PROGRAM.parents[2] / "cluster/rabbitmq"
JAVA = ["java", "-Xmx1g", "-cp", "java/classes:java/dependency/*"]
SYSTEMS = ["rabbitmq", "millrace"]
ROWS = ["rate", "confirm", "exchange", "bindings", "queues", "calls"]
PUBLISHERS = 2
# One queue with two publishers and two consumers, which get confirms and send acks.
ONE_QUEUE = f"-u q -x {PUBLISHERS} -y 2 -c 500 -q 500"
# With -p, PerfTest declares only what is missing.
STRAIGHT = "-p -e '' -k q"
THROUGH_TOPIC = "-p -e events -t topic -k order.eu.placed"
# Makes as many bindings as its argument says, less one, with patterns that no message matches.
BIND = """
import pika, sys
channel = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", heartbeat=0)).channel()
channel.exchange_declare("events", "topic", durable=True)
for queue in range(9):
    channel.queue_declare(f"idle-{queue}", durable=True, arguments={"x-queue-type": "quorum"})
for number in range(int(sys.argv[1]) - 1):
    channel.queue_bind(f"idle-{number % 9}", "events", f"order.*.other-{number}")
"""


@dataclass
class Run:
    """One measurement, on a broker of its own."""

    system: str
    nodes: int
    seconds: int
    # Options of PerfTest; none for the calls.
    load: str = ""
    column: str = "received (msg/s)"
    # With PerfTest's own binding.
    bindings: int = 0

    def figure(self) -> float:
        inner = [sys.executable, str(PROGRAM), "--isolated", json.dumps(vars(self))]
        return float(subprocess.check_output([SCRIPTS / "isolate", *inner]))

    def measure(self) -> float:
        data = Path("data-bench").absolute()
        subprocess.run([SCRIPTS / "start", self.system, str(self.nodes), "1", data], check=True)
        hosts = [f"127.0.0.{node + 1}" for node in range(self.nodes)]
        if self.bindings:
            subprocess.run(
                ["python/bin/python", "-Wignore", "-c", BIND, str(self.bindings)], check=True
            )
        seconds = self.perf_test(hosts, data / "seconds.csv") if self.load else self.calls(hosts)
        return statistics.median(seconds[len(seconds) // 3 :])

    def perf_test(self, hosts: list[str], table: Path) -> list[float]:
        uris = ",".join(f"amqp://{host}" for host in hosts)
        options = f"--uris {uris} --quorum-queue -s 1000 -z {self.seconds} {self.load}"
        java([*shlex.split(options), "--output-file", str(table)], "com.rabbitmq.perf.PerfTest")
        rows = list(csv.DictReader(table.read_text(errors="replace").splitlines()))
        if any(float(row["nacked (msg/s)"] or 0) for row in rows):
            sys.exit(f"{self.system} has refused messages: {table}")
        column = next(name for name in rows[0] if name.startswith(self.column))
        return [float(row[column]) for row in rows if row[column]]

    def calls(self, hosts: list[str]) -> list[float]:
        lines = java([str(self.seconds), "8", *hosts], "Calls").splitlines()
        return [float(line.split()[1]) for line in lines if line.startswith("calls ")]


def java(arguments: list[str], main: str) -> str:
    done = subprocess.run([*JAVA, main, *arguments], capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"{main} has failed:\n{done.stdout[-2000:]}\n{done.stderr[-2000:]}")
    return done.stdout


def compare(options: argparse.Namespace, nodes: int) -> None:
    def both(load: str, column: str = Run.column, bindings: int = 0) -> list[float]:
        runs = (Run(system, nodes, options.seconds, load, column, bindings) for system in SYSTEMS)
        return [run.figure() for run in runs]

    def over(upper: list[float], lower: list[float]) -> list[float]:
        return [a / b if b else float("nan") for a, b in zip(upper, lower, strict=True)]

    def show(title: str, figures: list[float], aim: str) -> None:
        cells = [f"{it:.0f}" if it >= 100 else f"{it:.2f}" for it in figures]
        ratio = over(figures[1:], figures[:1])[0]
        print(f"| {title} | {nodes} | {' | '.join(cells)} | {ratio:.2f} | {aim} |", flush=True)

    rows = set(options.rows)
    rate = both(f"{ONE_QUEUE} {STRAIGHT}") if rows & {"rate", "confirm", "exchange"} else []
    if "rate" in rows:
        show("messages a second, with confirms and acks", rate, "ratio 3")
    if "confirm" in rows:
        each = max(1, round(rate[0] / 2 / PUBLISHERS))
        micros = both(f"{ONE_QUEUE} {STRAIGHT} -r {each}", "99th p. confirm latency")
        title = f"p99 of a confirm at {each * PUBLISHERS} a second, in ms"
        show(title, [it / 1000 for it in micros], "ratio 0.5")
    if rows & {"exchange", "bindings"}:
        few = both(f"{ONE_QUEUE} {THROUGH_TOPIC}", bindings=10)
        if "exchange" in rows:
            show("through an exchange, over straight to the queue", over(few, rate), "Millrace 0.9")
        if "bindings" in rows:
            many = both(f"{ONE_QUEUE} {THROUGH_TOPIC}", bindings=options.bindings)
            show(f"{options.bindings} bindings, over 10", over(many, few), "Millrace 0.8")
    if "queues" in rows:
        count = options.queues
        queues = f"--queue-pattern q-%d --queue-pattern-from 1 --queue-pattern-to {count}"
        threads = "--nio-threads 2 --heartbeat-sender-threads 2 --consumers-thread-pools 4"
        busy = both(f"{queues} {threads} -x {count} -y {count} -c 10 -q 10")
        show(f"messages a second in {count} busy queues", busy, "ratio 3")
    if "calls" in rows:
        show("calls a second, each with a new exclusive reply queue", both(""), "ratio 3")


def main() -> None:
    if sys.argv[1:2] == ["--isolated"]:
        print(Run(**json.loads(sys.argv[2])).measure())
        return
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path, help="for packages, data and logs")
    parser.add_argument("--nodes", type=int, nargs="+", choices=[1, 3], default=[1, 3])
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=ROWS)
    parser.add_argument("--seconds", type=int, default=30, help="of each run (default: 30)")
    parser.add_argument("--queues", type=int, default=1000, help="(default: 1000)")
    parser.add_argument("--bindings", type=int, default=10_000, help="(default: 10000)")
    options = parser.parse_args()
    directory = options.directory.resolve()
    subprocess.run([SCRIPTS / "install", directory, "python", "java", "rabbitmq"], check=True)
    os.environ.setdefault("RABBITMQ_PREFIX", str(directory / "rabbitmq/prefix"))
    os.chdir(directory)
    print("| | nodes | RabbitMQ | Millrace | ratio | aim |\n|---|--:|--:|--:|--:|---|", flush=True)
    for nodes in options.nodes:
        compare(options, nodes)


if __name__ == "__main__":
    main()
