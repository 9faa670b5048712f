#!/usr/bin/env python3
"""Measures the port for SQS beside ElasticMQ, in turns, and prints a table. Needs Go and Maven."""

import argparse
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))
import turns

# Brokers get the environment of the image.
AS_IN_IMAGE = ["env", "MALLOC_MMAP_THRESHOLD_=131072"]
HERE = Path(__file__).resolve().parent
# Connections, messages in a call, and queues.
LOADS = {
    "one message at a time": "1 1 1",
    "32 connections, batches of 10": "32 10 1",
    "32 connections, 1000 queues": "32 1 1000",
}
START_SECONDS_MAX = 120


def free_port() -> int:
    """Returns a port of the loopback address that is free now."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


@contextmanager
def started(name: str, port: int, command: list[str], log: Path) -> Iterator[None]:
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
            yield
        finally:
            server.kill()


def millrace(broker: str, data: Path, port: int) -> list[str]:
    """Returns the command for a broker with its defaults."""
    command = [*AS_IN_IMAGE, broker, "serve", f"--data-dir={data}"]
    command.append(f"--sqs-listen=127.0.0.1:{port}")
    return command + [f"--{kind}listen=127.0.0.1:0" for kind in ("", "control-", "metrics-")]


def elasticmq(home: Path, port: int) -> list[str]:
    """Returns the command for ElasticMQ in its fastest mode, with messages only in memory."""
    settings = [
        "rest-sqs.bind-hostname=127.0.0.1",
        f"rest-sqs.bind-port={port}",
        "node-address.host=127.0.0.1",
        f"node-address.port={port}",
        "rest-stats.enabled=false",
    ]
    java = ["java", "-Xms1g", "-Xmx1g", *(f"-D{setting}" for setting in settings)]
    return [*java, "-cp", f"{home}/jars/*", "org.elasticmq.server.Main"]


def measure(home: Path, port: int, load: str, seconds: float) -> float:
    """Returns messages a second."""
    command = [f"{home}/load", f"127.0.0.1:{port}", *load.split(), f"{seconds}s"]
    return float(subprocess.check_output(command))


def main() -> None:
    """Installs what is missing, warms the servers up, and measures."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("broker", help="release build of millrace")
    parser.add_argument("directory", type=Path, help="for what is installed, and for the data")
    parser.add_argument("--baseline", help="another build of millrace, for the same rounds")
    parser.add_argument("--alone", action="store_true", help="without ElasticMQ")
    parser.add_argument("--turns", type=int, default=15, help="of each server at each load")
    parser.add_argument("--seconds", type=float, default=1, help="duration of each turn")
    parser.add_argument("--warm-up", type=float, default=45, help="seconds for the JVM")
    options = parser.parse_args()
    home = options.directory.resolve() / "sqs"
    subprocess.run(["go", "build", "-o", home / "load", "."], cwd=HERE, check=True)
    if not options.alone and not (home / "jars").exists():
        fetch = ["mvn", "-q", "-B", "dependency:copy-dependencies"]
        subprocess.run([*fetch, f"-DoutputDirectory={home}/jars"], cwd=HERE, check=True)

    with ExitStack() as stack:
        data = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=home)))
        commands = {"Millrace": partial(millrace, options.broker, data / "millrace")}
        if options.baseline:
            commands["baseline"] = partial(millrace, options.baseline, data / "baseline")
        if not options.alone:
            commands["ElasticMQ"] = partial(elasticmq, home)
        ports = {}
        for name, command in commands.items():
            ports[name] = port = free_port()
            stack.enter_context(started(name, port, command(port), home / f"{name}.log"))
        for load in () if options.alone else ("32 1 1", "32 10 1"):
            measure(home, ports["ElasticMQ"], load, options.warm_up / 2)
        turns.print_head(list(ports))
        for title, load in LOADS.items():
            systems = {it: partial(measure, home, ports[it], load, options.seconds) for it in ports}
            turns.print_row(title, systems, options.turns)


if __name__ == "__main__":
    main()
