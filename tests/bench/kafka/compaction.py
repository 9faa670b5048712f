#!/usr/bin/env python3
"""Compacts a topic with many keys on one node, and prints what that costs.

Each key gets a message, and every second key another, so that compaction leaves the most gaps. The
rate of a native publisher to another topic is measured before, during and after the passes.
"""

import argparse
import re
import socket
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from statistics import median

# Brokers get the environment of the image.
AS_IN_IMAGE = ["env", "MALLOC_MMAP_THRESHOLD_=131072"]
PARTITIONS = 4
MESSAGE_BYTES = 1024
RATES_AT_REST = 4
LOOK_SECONDS = 0.5
COMPACT_SECONDS_MAX = 1800
MIB = 1 << 20


@dataclass
class Broker:
    """A running node."""

    binary: str
    folder: Path
    pid: int
    address: str
    metrics: str

    def run(self, line: str, stdin: str = "/dev/null") -> None:
        """Runs a command of `millrace`. `stdin` is a file in the folder."""
        command = [self.binary, *line.split(), f"--server=http://{self.address}"]
        with (self.folder / stdin).open() as file:
            done = subprocess.run(command, stdin=file, capture_output=True, text=True)
        if done.returncode != 0:
            raise RuntimeError(f"{line}\n{done.stderr}")

    def metric(self, name: str) -> float:
        """Returns the sum of a metric's series."""
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(f"http://{self.metrics}/metrics", timeout=60) as response:
            text = response.read().decode()
        return sum(map(float, re.findall(rf"^millrace_{name}\b.* (\S+)$", text, re.MULTILINE)))

    def memory(self, field: str) -> str:
        """Returns a size from the status of the process."""
        (kib,) = re.findall(rf"{field}:\s+(\d+)", Path(f"/proc/{self.pid}/status").read_text())
        return f"{int(kib) >> 10} MiB"


def size(folder: Path, pattern: str) -> int:
    """Returns the bytes of the data files that match. The broker may delete some meanwhile."""
    total = 0
    for file in (folder / "data").rglob(pattern):
        with suppress(FileNotFoundError):
            total += file.stat().st_size
    return total


def free_address() -> str:
    """Returns an address on the loopback interface whose port is free now."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        return f"127.0.0.1:{free.getsockname()[1]}"


@contextmanager
def started(options: argparse.Namespace, folder: Path) -> Iterator[Broker]:
    """Runs the node. A graceful stop at the end writes its checkpoints."""
    address, metrics = free_address(), free_address()
    command = [options.broker, "serve", f"--data-dir={folder}/data", f"--listen={address}"]
    command += [f"--metrics-listen={metrics}", "--control-listen=127.0.0.1:0"]
    command += ["--client-objects=10", f"--memory-limit={options.memory_limit}"]
    log = options.directory / "compaction.log"
    with log.open("w") as file, subprocess.Popen(AS_IN_IMAGE + command, stderr=file) as process:
        try:
            while '"ready"' not in log.read_text():
                if process.poll() is not None:
                    raise RuntimeError(f"the broker has ended: see {log}")
                time.sleep(LOOK_SECONDS)  # polls
            yield Broker(options.broker, folder, process.pid, address, metrics)
        finally:
            process.terminate()


def publish_rates(broker: Broker, messages: int, count: int) -> list[float]:
    """Returns the messages a second of `count` publishers in turn, each to a new topic."""
    rates = []
    for _ in range(count if messages else 0):
        broker.run("declare topic/plain")
        began = time.monotonic()
        broker.run("publish topic/plain --lines", "plain")
        rates.append(messages / (time.monotonic() - began))
        broker.run("delete topic/plain --force")
    return rates


def report(state: str, broker: Broker) -> None:
    """Prints the sizes of a node that has just started."""
    checkpoints, segments = size(broker.folder, "checkpoint-*"), size(broker.folder, "segments/*")
    print(
        f"{state}: checkpoints {checkpoints} bytes, segments {segments // MIB} MiB, "
        f"memory after a start {broker.memory('VmRSS')}",
        flush=True,
    )


def fill(broker: Broker, options: argparse.Namespace) -> None:
    """Publishes the keys. Without a named partition, each key is a batch of its own."""
    broker.run(f"declare topic/keys --partitions {PARTITIONS}")
    parts = PARTITIONS if options.batched else 1
    for part in range(parts):
        keys = range(part, options.keys, parts)
        with (broker.folder / "keys").open("w") as file:
            for numbers in [keys, keys[1::2]]:
                file.writelines(f'{{"key":"customer-{number}"}}\n' for number in numbers)
        place = f"--partition {part}" if options.batched else ""
        broker.run(f"publish topic/keys --lines --json-key key {place}", "keys")


def compact(broker: Broker, options: argparse.Namespace) -> None:
    """Switches compaction on, and measures until all superseded messages are removed."""
    resting, during = publish_rates(broker, options.messages, RATES_AT_REST), []
    broker.run("change topic/keys --max-compaction-lag 2s")
    began, largest = time.monotonic(), 0
    while broker.metric("compacted_messages_total") < options.keys // 2:
        if time.monotonic() - began > COMPACT_SECONDS_MAX:
            raise RuntimeError("compaction has not ended")
        time.sleep(LOOK_SECONDS)  # polls
        largest = max(largest, size(broker.folder, "checkpoint-*"))
        during += publish_rates(broker, options.messages, 1)
    print(
        f"compacting: {time.monotonic() - began:.0f} s, checkpoints at most {largest} bytes, "
        f"highest memory {broker.memory('VmHWM')}",
        flush=True,
    )
    resting += publish_rates(broker, options.messages, RATES_AT_REST)
    if during:
        print("messages/s at rest:", *(f"{rate:.0f}" for rate in resting))
        print("messages/s during compaction:", *(f"{rate:.0f}" for rate in during))
        print(f"ratio of the medians: {median(during) / median(resting):.2f}", flush=True)


def main() -> None:
    """Fills the topic, and compacts it between two restarts."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    add = parser.add_argument
    add("broker", help="release build of millrace")
    add("directory", type=Path, help="for the data and the log")
    add("--keys", type=int, default=10_000_000, help="keys of the compacted topic")
    add("--batched", action="store_true", help="fill the partitions in turn, which is faster")
    add("--messages", type=int, default=200_000, help="messages of 1 KiB for a rate; 0: no rates")
    add("--memory-limit", default="4Gi", help="of the broker; it bounds the keys of one pass")
    options = parser.parse_args()
    if options.keys % (2 * PARTITIONS):
        parser.error(f"--keys must be a multiple of {2 * PARTITIONS}")
    options.directory.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=options.directory.resolve()) as name:
        folder = Path(name)
        (folder / "plain").write_text(("x" * MESSAGE_BYTES + "\n") * options.messages)
        with started(options, folder) as broker:
            fill(broker, options)
        with started(options, folder) as broker:
            report("before", broker)
            compact(broker, options)
        with started(options, folder) as broker:
            report("after", broker)


if __name__ == "__main__":
    main()
