#!/usr/bin/env python3
"""Measures the port for SQS beside ElasticMQ, in turns, and prints a table. Needs Go and Maven."""

import argparse
import json
import os
import socket
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import median

# Brokers get the environment of the image.
AS_IN_IMAGE = ["env", "MALLOC_MMAP_THRESHOLD_=131072"]
HERE = Path(__file__).resolve().parent
# Connections, and messages in a call.
LOADS = [(1, 1), (32, 1), (32, 10)]
ACTIONS = ["SendMessage", "ReceiveMessage", "DeleteMessage"]
START_SECONDS_MAX = 120


@dataclass
class Server:
    """A running server."""

    name: str
    port: int
    pid: int


def free_port() -> int:
    """Returns a port of the loopback address that is free now."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


@contextmanager
def started(name: str, port: int, command: list[str], log: Path) -> Iterator[Server]:
    """Runs a server, from when its port is open until the end of the block."""
    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as server:
        try:
            until = time.monotonic() + START_SECONDS_MAX
            while True:
                with socket.socket() as probe:
                    if probe.connect_ex(("127.0.0.1", port)) == 0:
                        break
                if server.poll() is not None or time.monotonic() > until:
                    sys.exit(f"{name} did not start:\n{log.read_text()}")
                time.sleep(0.1)
            yield Server(name, port, server.pid)
        finally:
            server.kill()


def millrace(broker: str, data: Path, port: int) -> list[str]:
    """Returns the command for a broker with its defaults."""
    command = [*AS_IN_IMAGE, broker, "serve", f"--data-dir={data}"]
    command.append(f"--sqs-listen=127.0.0.1:{port}")
    return command + [f"--{kind}listen=127.0.0.1:0" for kind in ("", "control-", "metrics-")]


def elasticmq(home: Path, database: str | None, port: int) -> list[str]:
    """Returns the command for ElasticMQ, which keeps its messages in H2, or in memory."""
    settings = [
        "rest-sqs.bind-hostname=127.0.0.1",
        f"rest-sqs.bind-port={port}",
        "node-address.host=127.0.0.1",
        f"node-address.port={port}",
        "rest-stats.enabled=false",
    ]
    if database:
        settings += ["messages-storage.enabled=true", f"messages-storage.uri=jdbc:h2:{database}"]
    java = ["java", "-Xms1g", "-Xmx1g", *(f"-D{setting}" for setting in settings)]
    return [*java, "-cp", f"{home}/jars/*", "org.elasticmq.server.Main"]


def processor_seconds(pid: int) -> float:
    """Returns the processor time of a process with all its threads."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def measure(home: Path, server: Server, load: tuple[int, int], seconds: float) -> list[float]:
    """Returns messages a second, p99 of each action in ms, and the server's µs per message."""
    before = processor_seconds(server.pid)
    command = [f"{home}/load", f"127.0.0.1:{server.port}", *map(str, load), f"{seconds}s"]
    found = json.loads(subprocess.check_output(command))
    cost = (processor_seconds(server.pid) - before) / found["messages"]
    latencies = [found[action] * 1e3 for action in ACTIONS]
    figures = [found["messages"] / found["seconds"], *latencies, cost * 1e6]
    print(server.name, load, *(f"{figure:.1f}" for figure in figures), file=sys.stderr)
    return figures


def main() -> None:
    """Installs what is missing, warms the servers up, and measures."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("broker", help="release build of millrace")
    parser.add_argument("directory", type=Path, help="for what is installed, and for the data")
    parser.add_argument("--passes", type=int, default=3, help="runs, of which the median counts")
    parser.add_argument("--seconds", type=float, default=4, help="duration of each run")
    parser.add_argument("--warm-up", type=float, default=45, help="seconds for each JVM")
    options = parser.parse_args()
    home = options.directory.resolve() / "sqs"
    subprocess.run(["go", "build", "-o", home / "load", "."], cwd=HERE, check=True)
    if not (home / "jars").exists():
        fetch = ["mvn", "-q", "-B", "dependency:copy-dependencies"]
        subprocess.run([*fetch, f"-DoutputDirectory={home}/jars"], cwd=HERE, check=True)

    runs = defaultdict(list)
    with ExitStack() as stack:
        data = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=home)))
        port = free_port()
        command = millrace(options.broker, data / "millrace", port)
        servers = [stack.enter_context(started("Millrace", port, command, home / "millrace.log"))]
        # H2 never syncs. Without its delay, it at least writes each change before the answer.
        stores = {"H2 at once": f"{data}/a;WRITE_DELAY=0", "H2": f"{data}/b", "memory": None}
        for name, store in stores.items():
            port = free_port()
            command, log = elasticmq(home, store, port), home / f"{name}.log"
            servers.append(stack.enter_context(started(f"ElasticMQ, {name}", port, command, log)))
            for load in LOADS:
                measure(home, servers[-1], load, options.warm_up / len(LOADS))
        for _ in range(options.passes):
            for load in LOADS:
                for server in servers:
                    runs[load, server.name].append(measure(home, server, load, options.seconds))

    print("| connections, batch | server | messages/s | p99 in ms: send | receive | delete | µs |")
    print("|---|---|---:|---:|---:|---:|---:|")
    for ((connections, batch), name), figures in runs.items():
        medians = " | ".join(f"{median(column):.1f}" for column in zip(*figures, strict=True))
        print(f"| {connections}, {batch} | {name} | {medians} |")


if __name__ == "__main__":
    main()
