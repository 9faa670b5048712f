"""Keeps the estate in use on one cluster of three brokers, with a fault every few minutes.

The run fails unless the clients' ledgers are right, the balance agrees with them, and the use of
resources is level in the second half. A seed fixes the faults, but not what they interrupt.
"""

import argparse
import json
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from http.client import HTTPException
from pathlib import Path
from statistics import linear_regression, median
from threading import Thread

from brokers import Cluster, Node, failure, until
from estate_fixture import Estate, Row
from estate_traffic import LASTING, RETENTION_SECONDS, Client, Ledger, Period, visit

# Several times the longest timer that a client may have to wait for, a lease of 30 s.
RECOVERY_SECONDS = 120
# The web UI's history takes an hour to fill, so a shorter run cannot be level.
LEVEL_MINUTES = 120
SAMPLE_SECONDS = 3
MIB = 1 << 20
# How much each figure may grow in the second half. That hour has 20 faults, and about 30 000
# connections to broker 0. So a descriptor, task or file for each fault is too much, and so are 150
# bytes of memory for each connection.
TOLERANCES = {
    "memory, MiB": 4,
    "descriptors": 8,
    "threads": 2,
    "tasks": 16,
    "connections": 8,
    "sessions": 8,
    "disk, MiB": 8,
    "files": 8,
    "disk of all, MiB": 24,
    "files of all": 16,
}
GAUGES = {
    "descriptors": "process_open_fds",
    "threads": "process_threads",
    "tasks": "millrace_runtime_tasks",
    "connections": "millrace_connections",
    "sessions": "millrace_(?:shard|client)_sessions",
}


@contextmanager
def kill(_cluster: Cluster, node: Node) -> Iterator[None]:
    node.kill()
    yield


@contextmanager
def restart(_cluster: Cluster, node: Node) -> Iterator[None]:
    node.stop()
    yield


@contextmanager
def wipe(_cluster: Cluster, node: Node) -> Iterator[None]:
    node.kill()
    shutil.rmtree(node.data)
    node.data.mkdir()
    yield


@contextmanager
def freeze(_cluster: Cluster, node: Node) -> Iterator[None]:
    assert node.process
    node.process.send_signal(signal.SIGSTOP)
    yield
    node.process.send_signal(signal.SIGCONT)


@contextmanager
def drain(cluster: Cluster, node: Node) -> Iterator[None]:
    ids = {it["peer_address"]: it["node"] for it in cluster.first.show("nodes")}
    words = [ids[node.address("peer")], "--control", f"http://{cluster.first.address('control')}"]

    def run(command: str) -> None:
        done = subprocess.run([node.binary, command, *words], capture_output=True, text=True)
        assert done.returncode == 0, f"`{command}`: {done.stderr}"

    run("drain")
    yield
    run("undrain")


# Each fault, and the brokers that it may hit. A restart would hide a leak, so broker 0 has none.
FAULTS: list[tuple[Callable[[Cluster, Node], AbstractContextManager[None]], list[int]]] = [
    (kill, [1, 2]),
    (restart, [1, 2]),
    (wipe, [1, 2]),
    (freeze, [0]),
    (freeze, [1, 2]),
    (drain, [1, 2]),
]


def check_replicas(cluster: Cluster) -> None:
    states = [it["state"] for it in cluster.first.show("nodes")]
    assert states == [["Ready"]] * 3, states
    for shard in cluster.first.show("shards"):
        roles = sorted(it["role"] for it in shard["members"] if it["active"])
        assert roles == ["Follower", "Follower", "Leader"] and not shard["changing"], shard


def eventually(check: Callable[[], None]) -> None:
    end = time.monotonic() + RECOVERY_SECONDS
    while error := failure(check):
        assert time.monotonic() < end, f"after {RECOVERY_SECONDS} s: {error}"
        time.sleep(1)


def sample(cluster: Cluster) -> dict[str, float]:
    """The figures of broker 0, and the disks of all."""
    metrics = cluster.first.get("metrics")

    def gauge(name: str) -> float:
        values = re.findall(rf"(?m)^{name}(?:{{.*}})? (\S+)", metrics)
        assert values, f"the broker has no {name}"
        return sum(map(float, values))

    sizes = [[it.stat() for it in node.data.rglob("*") if it.is_file()] for node in cluster.nodes]
    disks = [sum(it.st_blocks for it in files) * 512 / MIB for files in sizes]
    return {name: gauge(metric) for name, metric in GAUGES.items()} | {
        "memory, MiB": gauge("millrace_memory_used_bytes") / MIB,
        # These two are not judged, but tell where memory has gone.
        "state, MiB": gauge("millrace_state_memory_bytes") / MIB,
        "bodies, MiB": gauge("millrace_shard_resident_bytes") / MIB,
        "disk, MiB": disks[0],
        "files": len(sizes[0]),
        "disk of all, MiB": sum(disks),
        "files of all": sum(map(len, sizes)),
    }


def judge(samples: list[tuple[float, dict[str, float]]], seconds: float) -> list[str]:
    """Prints the second half, and returns what is not level.

    Growth is the slope through the medians of its four quarters, which ignore peaks.
    """
    middles = [seconds * (9 + 2 * n) / 16 for n in range(4)]
    quarters = [[it for at, it in samples if abs(at - mid) < seconds / 16] for mid in middles]
    if not all(quarters):
        print("\nA quarter of the second half has no sample.")
        return ["too few samples"]
    print(f"\n{'broker 0':18}{'medians of the second half':>32}{'growth':>9}{'allowed':>9}")
    failures = []
    for name, tolerance in TOLERANCES.items():
        medians = [median(it[name] for it in quarter) for quarter in quarters]
        growth = linear_regression(middles, medians).slope * seconds / 2
        line = "".join(f"{it:8.1f}" for it in medians)
        verdict = "level" if growth <= tolerance else "GROWS"
        print(f"{name:18}{line}{growth:+9.1f}{tolerance:9}  {verdict}")
        if growth > tolerance:
            failures.append(f"{name}: {growth:+.1f} in the second half")
    return failures


class Soak:
    def __init__(self, binary: str, folder: Path, seed: int, slower: float) -> None:
        rows = [Row(kind(), "kept", False) for kind in LASTING.values()]
        self.estate, self.random = Estate(binary, folder, rows), random.Random(seed)
        # Caches are shares of this limit. A large one that is still filling looks like a leak.
        self.cluster = self.estate.cluster(3, "--memory-limit", "128Mi")
        # With fewer shards than brokers, broker 0 might never lead one.
        for node in self.cluster.nodes:
            node.options[node.options.index("--shards") + 1] = "6"
        self.faults: list[Period] = []
        self.ledgers = [Ledger(self.estate, row, self.faults, seed) for row in rows]
        self.clients = {"visitor": Client(self.estate, visit, 2, f"{seed} visit")}
        for it in self.ledgers:
            self.clients |= {f"{it.kind.name} sender": it.sender}
            self.clients |= {f"{it.kind.name} reader": it.reader}
        for client in self.clients.values():
            client.pause *= slower
        self.samples: list[tuple[float, dict[str, float]]] = []
        self.began, self.crashes = time.monotonic(), 0

    def start(self) -> None:
        self.cluster.start()
        self.estate.move_to(self.cluster)
        for it in self.ledgers:
            it.kind.declare(self.estate.at)
            if it.has_retention:
                self.estate.at.run(f"change topic/{it.kind.name} --retention {RETENTION_SECONDS}s")
        self.began = time.monotonic()
        # A missing metric has to fail now, and not at the end.
        self.take_sample()
        for client in self.clients.values():
            client.start()
        Thread(target=self.keep_sampling, daemon=True).start()

    def keep_sampling(self) -> None:
        while not self.clients["visitor"].ending.wait(SAMPLE_SECONDS):
            # A file can vanish while it is counted. Too few samples fail the verdict.
            with suppress(AssertionError, OSError, HTTPException):
                if all(it.end < time.monotonic() for it in self.faults):
                    self.take_sample()

    def take_sample(self) -> None:
        self.samples.append((time.monotonic() - self.began, sample(self.cluster)))
        with (self.estate.folder / "samples").open("a") as file:
            print(json.dumps(self.samples[-1]), file=file)

    def await_progress(self) -> None:
        """Every client has to succeed, and every reader to get a message that is sent from now."""
        now, sent = time.monotonic(), {it: it.sent for it in self.ledgers}

        def check() -> None:
            stuck = [name for name, it in self.clients.items() if it.succeeded < now]
            stuck += [f"{it.kind.name} reader" for it in self.ledgers if it.newest < sent[it]]
            errors = {name: [text for _, text in self.clients[name].errors[-1:]] for name in stuck}
            assert not stuck, f"no progress, with these last errors: {errors}"

        eventually(check)

    def strike(self, seconds: float, every: float) -> None:
        """Plays all faults in a random order, again and again. Each waits for the last recovery."""
        deck, due = FAULTS[:0], every / 2
        while max(due, time.monotonic() - self.began) + every / 2 <= seconds:
            time.sleep(max(0, self.began + due - time.monotonic()))
            for node in self.cluster.nodes:
                until("the broker is ready", node.is_ready)
            deck = deck or self.random.sample(FAULTS, len(FAULTS))
            fault, victims = deck.pop()
            victim, lasts = self.random.choice(victims), self.random.uniform(0.1, 1)
            lasts *= min(45, every / 2)
            self.faults.append(period := Period())
            self.crashes += fault in (kill, wipe)
            what = f"{fault.__name__} broker {victim} for {lasts:.0f} s"
            print(f"{period.start - self.began:5.0f} s: {what}", end="", flush=True)
            with fault(self.cluster, self.cluster.nodes[victim]):
                time.sleep(lasts)
            self.cluster.start()
            eventually(lambda: check_replicas(self.cluster))
            period.end = time.monotonic()
            self.await_progress()
            print(f"; all clients work {time.monotonic() - period.end:.0f} s after the repair")
            due += every
        time.sleep(max(0, self.began + seconds - time.monotonic()))
        self.await_progress()

    def end(self, clients: list[Client]) -> None:
        for client in clients:
            client.ending.set()
        until("the clients have ended", lambda: not any(it.is_alive() for it in clients))

    def check_balance(self) -> None:
        for it in self.ledgers:
            it.account(self.crashes)
        self.estate.compare_balance(is_read=False)
        (balance,) = self.estate.at.show("overview")["balances"]
        held = {place for place, messages in balance["held"].items() if messages}
        assert held <= {"topics"}, f"clients have taken all, but it holds {balance['held']}"

    def finish(self) -> None:
        def check_arrivals() -> None:
            lost = {it.kind.name: it.missing()[:10] for it in self.ledgers if it.missing()}
            assert not lost, f"confirmed messages have not arrived: {lost}"

        self.end([self.clients["visitor"], *(it.sender for it in self.ledgers)])
        eventually(check_arrivals)
        # Messages without a confirmation may still arrive.
        eventually(self.check_balance)
        self.end([it.reader for it in self.ledgers])
        eventually(self.check_balance)
        for node in self.cluster.nodes:
            until("the broker is ready", node.is_ready)
        (balance,) = self.estate.at.show("overview")["balances"]
        counts = {name: it["messages"] for name, it in balance["entered"].items()}
        least = sum(row.seen["confirmed"] for row in self.estate.rows)
        most = least + sum(row.slack["confirmed"] for row in self.estate.rows)
        counts |= {name: it["messages"] for name, it in balance["left"].items()}
        print(f"\nThe balance agrees with the ledgers ({least} to {most} confirmed): {counts}")

    def report(self) -> list[str]:
        """Prints the ledgers, and returns what is wrong in them or in the brokers' logs."""
        columns = ["confirmed", "in faults", "unknown", "arrived", "repeats", "errors"]
        print(f"\n{'kind':18}" + "".join(f"{it:>11}" for it in columns))
        for it in self.ledgers:
            figures = [len(it.confirmed), it.during_faults, it.sent - len(it.confirmed)]
            figures += [len(it.arrived), it.repeats, len(it.sender.errors + it.reader.errors)]
            print(f"{it.kind.name:18}" + "".join(f"{figure:11}" for figure in figures))
        for name, client in self.clients.items():
            if calm := [text for call, text in client.errors if not call.meets(self.faults)]:
                print(f"note: the {name} had {len(calm)} errors between faults, last {calm[-1]}")
        panics = [it.log for it in self.cluster.nodes if b"panicked" in it.log.read_bytes()]
        failures = [text for it in self.ledgers for text in it.failures()]
        return failures + [f"a broker has panicked: {log}" for log in panics]


def main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", help="the program `millrace`")
    parser.add_argument("--minutes", type=float, default=LEVEL_MINUTES)
    parser.add_argument("--fault-every", type=float, default=180, metavar="SECONDS")
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000))
    parser.add_argument("--slower", type=float, default=1, help="multiplies the clients' pauses")
    options = parser.parse_args()
    if not 0 < options.fault_every <= options.minutes * 60:
        parser.error("--fault-every has to be positive, and no longer than the run")
    # As in the image. Otherwise glibc keeps the memory of freed bodies.
    os.environ["MALLOC_MMAP_THRESHOLD_"] = "131072"
    folder, failures = Path(tempfile.mkdtemp(prefix="estate-soak-")), []
    print(f"seed {options.seed}; data and logs are in {folder}, and stay after a failure")
    soak = Soak(options.binary, folder, options.seed, options.slower)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        soak.start()
        soak.strike(options.minutes * 60, options.fault_every)
        soak.finish()
    except (Exception, KeyboardInterrupt) as error:
        traceback.print_exc()
        failures.append(f"{type(error).__name__}: {error}")
    failures += soak.report()
    soak.cluster.kill()
    growing = judge(soak.samples, options.minutes * 60)
    if options.minutes >= LEVEL_MINUTES:
        failures += growing
    else:
        print(f"Levels are NOT enforced in a run of less than {LEVEL_MINUTES} minutes.")
    print(*(f"FAULT: {it}" for it in failures), "FAILED" if failures else "ok", sep="\n")
    if not failures:
        shutil.rmtree(folder)
    return not failures


if __name__ == "__main__":
    is_good = main()
    sys.stdout.flush()
    # A client that hangs in a native library could block the interpreter's shutdown.
    os._exit(0 if is_good else 1)
