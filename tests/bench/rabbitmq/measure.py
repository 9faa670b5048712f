"""Starts one system and measures it: measure.py PLAN_AS_JSON. run.py calls this below `isolate`.

Each figure is a line of JSON on stdout. A load that fails is reported on stderr, and left out.
"""

import json
import os
import re
import shlex
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import IO, Any

import pika

TESTS = Path(__file__).resolve().parents[2]
DATA = Path("data-bench").absolute()
JAVA = ["java", "-Xmx1g", "-XX:+UseSerialGC", "-cp", "java/classes:java/dependency/*"]
PUBLISHERS, CALLERS, IDLE_QUEUES = 4, 8, 9
QUORUM = {"x-queue-type": "quorum"}
# With -p, PerfTest declares only what is missing.
ONE_QUEUE = f"-p -u q -x {PUBLISHERS} -y 4 -c 256 -q 256"
STRAIGHT = f"{ONE_QUEUE} -e '' -k q"
THROUGH_TOPIC = f"{ONE_QUEUE} -e events -t topic -k order.eu.placed"


class LoadError(Exception):
    """A load has given no figure."""


@dataclass
class Report:
    """One line of a load generator, about the time since the line before."""

    at: float
    # Processor time of the brokers so far.
    busy: float
    line: str

    def number(self, pattern: str) -> float:
        found = re.search(pattern, self.line)
        if not found:
            raise LoadError(f"no {pattern} in {self.line}")
        return float(found[1])


@dataclass
class Plan:
    system: str
    nodes: int
    loads: list[str]
    seconds: int
    # Upper bound in seconds for the preparation of a load.
    patience: int
    queues: int
    bindings: int
    connections: int
    # Messages a second for the load `confirm`; 0 for half of this system's own rate.
    pace: int

    def hosts(self) -> list[str]:
        return [f"127.0.0.{node + 1}" for node in range(self.nodes)]

    def measure(self, load: str) -> dict[str, float]:
        match load:
            case "rate":
                figures = self.one_queue(STRAIGHT)
                self.pace = self.pace or round(figures["value"] / 2)
                return figures
            case "confirm":
                return self.confirm()
            case "exchange":
                self.bind(10)
                return self.one_queue(THROUGH_TOPIC)
            case "bindings":
                self.bind(self.bindings)
                return self.one_queue(THROUGH_TOPIC)
            case "calls":
                callers = ["Calls", "100000", str(CALLERS), *self.hosts()]
                return speed(self.watch(callers, "calls "), r"calls (\S+)")
            case "queues":
                return messages(self.perf_test(many_queues(self.queues)))
        return self.memory()

    def one_queue(self, options: str) -> dict[str, float]:
        self.empty_queue()
        return messages(self.perf_test(options))

    def confirm(self) -> dict[str, float]:
        if not self.pace:
            raise LoadError("there is no rate to take half of")
        self.empty_queue()
        reports = self.perf_test(f"{STRAIGHT} -r {self.pace / PUBLISHERS}")
        figures = messages(reports)
        if figures["value"] < 0.9 * self.pace:
            raise LoadError(f"{figures['value']:.0f} messages a second, not {self.pace}")
        highest = [it.number(r"confirm latency: [\d/]+/(\d+)") / 1000 for it in reports[1:]]
        return figures | {"value": statistics.median(highest), "pace": self.pace}

    def empty_queue(self) -> None:
        with self.channel() as channel:
            channel.queue_declare("q", durable=True, arguments=QUORUM)
            channel.queue_purge("q")

    def bind(self, count: int) -> None:
        """PerfTest makes one binding itself. No message matches the others."""
        end = time.monotonic() + self.patience

        def bind_queue(queue: int) -> None:
            with self.channel() as channel:
                channel.exchange_declare("events", "topic", durable=True)
                channel.queue_declare(f"idle-{queue}", durable=True, arguments=QUORUM)
                for number in range(queue, count - 1, IDLE_QUEUES):
                    if time.monotonic() > end:
                        raise LoadError(f"about {number} bindings after {self.patience} s")
                    channel.queue_bind(f"idle-{queue}", "events", f"order.*.other-{number}")

        with ThreadPoolExecutor(IDLE_QUEUES) as threads:
            list(threads.map(bind_queue, range(IDLE_QUEUES)))

    @contextmanager
    def channel(self) -> Iterator[Any]:
        parameters = pika.ConnectionParameters("127.0.0.1", heartbeat=0)
        with pika.BlockingConnection(parameters) as connection:
            yield connection.channel()

    def memory(self) -> dict[str, float]:
        script = [sys.executable, "-u", str(TESTS / "bench/amqp/connections.py"), "idle"]
        options = f"--port 5672 --count {self.connections} --queues 10 --seconds {self.seconds}"
        with self.running([*script, *options.split(), "--pid", *pids()]) as lines:
            for line in lines:
                if found := re.match(r"memory of each: (\S+) KiB", line):
                    return {"value": float(found[1])}
        raise LoadError(f"the program has ended:\n{errors()}")

    def perf_test(self, options: str) -> list[Report]:
        uris = ",".join(f"amqp://{host}" for host in self.hosts())
        options = f"com.rabbitmq.perf.PerfTest --uris {uris} --quorum-queue -s 1000 {options}"
        reports = self.watch(shlex.split(options), ", time ")
        if any(it.number(r"nacked: (\S+)") for it in reports):
            raise LoadError("the broker has refused messages")
        return reports

    def watch(self, arguments: list[str], mark: str) -> list[Report]:
        """Runs a load for its time, and returns its reports without the first third."""
        reports: list[Report] = []
        with self.running([*JAVA, *arguments]) as lines:
            for line in filter(lambda line: mark in line, lines):
                reports.append(Report(time.monotonic(), busy_seconds(), line))
                began = reports[0].at - 1
                if reports[-1].at >= began + self.seconds - 0.5:
                    warm = sum(it.at < began + self.seconds / 3 for it in reports[:-1])
                    return reports[max(warm - 1, 0) :]
        raise LoadError(f"the program has ended after {len(reports)} reports:\n{errors()}")

    @contextmanager
    def running(self, command: list[str]) -> Iterator[IO[str]]:
        limited = ["timeout", "--foreground", str(self.patience + 2 * self.seconds), *command]
        with (DATA / "errors").open("w") as log:
            process = subprocess.Popen(
                limited, stdout=subprocess.PIPE, stderr=log, errors="replace", process_group=0
            )
        assert process.stdout
        try:
            yield process.stdout
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
            process.communicate()


def many_queues(count: int) -> str:
    queues = f"--queue-pattern q-%d --queue-pattern-from 1 --queue-pattern-to {count}"
    threads = "--nio-threads 2 --heartbeat-sender-threads 2 --consumers-thread-pools 4"
    return f"{queues} {threads} -x {count} -y {count} -c 10 -q 10"


def messages(reports: list[Report]) -> dict[str, float]:
    """A message counts once it is both confirmed and received."""
    both = (speed(reports, rf"{what}: (\S+) msg/s") for what in ("confirmed", "received"))
    return min(both, key=lambda it: it["value"])


def speed(reports: list[Report], pattern: str) -> dict[str, float]:
    """The mean rate, and the brokers' processor time for one message or call in microseconds."""
    count = sum(now.number(pattern) * (now.at - before.at) for before, now in pairwise(reports))
    if not count:
        raise LoadError("nothing has arrived")
    first, last = reports[0], reports[-1]
    return {"value": count / (last.at - first.at), "cpu": (last.busy - first.busy) / count * 1e6}


def pids() -> list[str]:
    return [file.read_text().strip() for file in DATA.glob("*.pid")]


def busy_seconds() -> float:
    stats = (Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split() for pid in pids())
    return sum(int(it[11]) + int(it[12]) for it in stats) / os.sysconf("SC_CLK_TCK")


def errors() -> str:
    return (DATA / "errors").read_text(errors="replace")[-2000:]


def main() -> None:
    plan = Plan(**json.loads(sys.argv[1]))
    start = TESTS / "cluster/rabbitmq/start"
    subprocess.run([start, plan.system, str(plan.nodes), "1", DATA], check=True)
    for load in plan.loads:
        try:
            print(json.dumps([load, plan.measure(load)]), flush=True)
        except (LoadError, OSError, pika.exceptions.AMQPError) as error:
            reason = error if isinstance(error, LoadError) else repr(error)
            print(f"{plan.system}, {load} has failed: {reason}", file=sys.stderr)


if __name__ == "__main__":
    main()
