#!/usr/bin/env python3
"""Measures the project's clients beside those of RabbitMQ and Kafka, and prints a table.

One publisher and one consumer run at the same time, each in its own process. For each line of its
input, a publisher sends a round of 1000 messages and waits for their confirmations. A consumer
prints a line for each round that it has taken, which allows the publisher one more.
"""

import argparse
import os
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
from threading import Timer

# Brokers get the environment of the image.
AS_IN_IMAGE = ["env", "MALLOC_MMAP_THRESHOLD_=131072"]
HERE = Path(__file__).resolve().parent
ROUND = 1000
# Rounds that the publisher may be ahead of the consumer.
LEAD = 3
ADDRESSES = {
    "millrace": "127.0.0.1:17070",
    "rabbitmq": "127.0.0.1:15701",
    "kafka": "127.0.0.1:19201",
}
# Seconds from the first round until the measurement, in which the runtime compiles the program.
WARM_UP = {"Rust": 1, "Go": 1, "Java": 12, "Node": 3, "Python": 1}
# Time limit of a run, beyond its planned duration.
LATE_SECONDS_MAX = 60


@dataclass
class Pair:
    """The commands of a publisher and a consumer."""

    publish: list[str]
    consume: list[str]
    # What the publisher reads, and how many bytes the consumer prints, for one round.
    round: bytes = b"\n"


def pair(home: Path, broker: str, language: str, system: str, name: str) -> Pair:
    """Returns the commands for one client. The Rust client is that of the command line."""
    server = f"--server=http://{ADDRESSES['millrace']}"
    if system == "millrace":
        declare = [broker, "declare", f"queue/{name}", server]
        subprocess.run(declare, check=True, stderr=subprocess.DEVNULL)
    else:
        subprocess.run([home / "go", system, "declare", ADDRESSES[system], name], check=True)
    if language == "Rust":
        publish = [broker, "publish", f"queue/{name}", server, "--lines"]
        consume = [broker, "consume", f"queue/{name}", server, "--format=raw"]
        return Pair(publish, consume, (b"x" * 1024 + b"\n") * ROUND)
    programs = home / "source/tests/bench/clients"
    program = {
        "Go": [f"{home}/go"],
        "Java": ["java", "-cp", f"{home}/java:{home}/java/*", "Main"],
        "Node": ["node", f"{programs}/node/client.js"],
        "Python": [f"{home}/python/bin/python", f"{programs}/python/client.py"],
    }[language]
    place = [ADDRESSES[system], name]
    return Pair([*program, system, "publish", *place], [*program, system, "consume", *place])


@contextmanager
def running(command: list[str], log: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a program until the end of the block."""
    pipe = subprocess.PIPE
    with log.open("a") as errors:
        process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=errors)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


def processor_seconds(pid: int) -> float:
    """Returns the processor time of a process with all its threads."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def measure(programs: Pair, log: Path, warm_up: float, seconds: float) -> list[float]:
    """Returns messages a second, and the µs per message of the publisher and of the consumer."""
    with running(programs.publish, log) as publisher, running(programs.consume, log) as consumer:

        def allow(rounds: int) -> None:
            assert publisher.stdin
            publisher.stdin.write(programs.round * rounds)
            publisher.stdin.flush()

        def run_for(duration: float) -> int:
            assert consumer.stdout
            messages, until = 0, time.monotonic() + duration
            while messages == 0 or time.monotonic() < until:
                if len(consumer.stdout.read(len(programs.round))) < len(programs.round):
                    sys.exit(f"{programs.consume} has ended or hangs; see {log}")
                messages += ROUND
                allow(1)
            return messages

        def clocks() -> list[float]:
            return [time.monotonic(), *(processor_seconds(it.pid) for it in (publisher, consumer))]

        limit = Timer(warm_up + seconds + LATE_SECONDS_MAX, consumer.kill)
        limit.daemon = True
        limit.start()
        allow(LEAD)
        run_for(0)
        run_for(warm_up)
        before = clocks()
        messages = run_for(seconds)
        elapsed, *costs = (end - start for start, end in zip(before, clocks(), strict=True))
        limit.cancel()
    return [messages / elapsed, *(cost / messages * 1e6 for cost in costs)]


def start_brokers(stack: ExitStack, home: Path, broker: str) -> None:
    """Starts one node of each system, which syncs before it confirms."""
    data = stack.enter_context(tempfile.TemporaryDirectory(dir=home))
    serve = [broker, "serve", f"--data-dir={data}", f"--listen={ADDRESSES['millrace']}"]
    serve += ["--control-listen=127.0.0.1:0", "--metrics-listen=127.0.0.1:0"]
    stack.enter_context(running([*AS_IN_IMAGE, *serve], home / "log"))
    for system in ("rabbitmq", "kafka"):
        stack.callback(subprocess.run, [HERE / "../peers/down", system], check=False)
        subprocess.run([HERE / "../peers/up", system, "1", "synced"], check=True)


def main() -> None:
    """Installs the programs, and runs them in turns."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("broker", help="release build of millrace")
    parser.add_argument("directory", type=Path, help="for what is installed, and for the data")
    parser.add_argument("--installed", action="store_true", help="use what an earlier run built")
    parser.add_argument("--languages", nargs="+", choices=WARM_UP, default=list(WARM_UP))
    parser.add_argument("--passes", type=int, default=3, help="runs, of which the median counts")
    parser.add_argument("--seconds", type=float, default=3, help="measured part of each run")
    options = parser.parse_args()
    os.environ["MILLRACE_BENCH_PEERS"] = str(options.directory.resolve())
    home = options.directory.resolve() / "clients"
    if not options.installed:
        subprocess.run([HERE / "../peers/install", "kafka", "rabbitmq"], check=True)
        subprocess.run([HERE / "install", home], check=True)

    runs = defaultdict(list)
    with ExitStack() as stack:
        start_brokers(stack, home, options.broker)
        # Kafka's broker needs time to be compiled, too.
        measure(pair(home, options.broker, "Go", "kafka", "first"), home / "log", 10, 0)
        for number in range(options.passes):
            for language in options.languages:
                for system in ["millrace"] if language == "Rust" else ADDRESSES:
                    name = f"{language.lower()}-{number}"
                    programs = pair(home, options.broker, language, system, name)
                    figures = measure(programs, home / "log", WARM_UP[language], options.seconds)
                    print(language, system, *(f"{it:.1f}" for it in figures), file=sys.stderr)
                    runs[language, system].append(figures)

    print("| language | system | messages/s | µs per message: publisher | consumer |")
    print("|---|---|---:|---:|---:|")
    for (language, system), passes in runs.items():
        medians = " | ".join(f"{median(column):.1f}" for column in zip(*passes, strict=True))
        print(f"| {language} | {system} | {medians} |")


if __name__ == "__main__":
    main()
