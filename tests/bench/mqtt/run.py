#!/usr/bin/env python3
"""Measures MQTT on Millrace beside Mosquitto and RabbitMQ's plug-in, and prints a table.

One system runs at a time, with empty data, in a network that has only the loopback interface. It
shares the cores with the load generator. Each figure goes to stderr when it is measured. The exit
code is 1 if one is missing. Needs Go, mosquitto, and micromamba to install RabbitMQ.

With --turns, Millrace, a baseline and Mosquitto keep running instead, and take turns at QoS 1.
"""

import argparse
import math
import os
import resource
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median

from brokers import MILLRACE, MOSQUITTO, RABBITMQ, LoadError, Programs, Setup, started
from loads import FAN_IN, FAN_OUT, INTO_QUEUE, LONE, MANY, PAIRS, QUEUE, Figures, Loads

sys.path.append(str(Path(__file__).resolve().parents[1]))
import turns

HERE = Path(__file__).resolve().parent
SCRIPTS = HERE.parents[1] / "cluster/rabbitmq"
SYSTEMS = [MOSQUITTO, RABBITMQ, MILLRACE]
ROWS = ["qos0", "lasting", "queue", "absent", "memory", "restart", "fleet"]
# Each size: its value by default and with --quick, and its meaning.
SIZES = {
    "seconds": (15, 4, "of each measured run"),
    "passes": (3, 1, "runs of each rate, of which the median counts"),
    "patience": (3600, 240, "seconds for each load"),
    "absent": (100_000, 100_000, "sessions of the row `absent`"),
    "idle": (10_000, 2000, "connections of the row `memory`"),
    "returning": (10_000, 10_000, "sessions of the row `restart`"),
    "rabbitmq-returning": (10_000, 500, "the same for RabbitMQ, where each is a quorum queue"),
    "fleet": (15_000, 15_000, "connections of the row `fleet`"),
}
TURN_LOADS = {"one message at a time": LONE, "50 busy sessions": PAIRS, "1000 sessions": MANY}
RATE_DETAILS = {
    "cpu": "the brokers' processor time for each, in µs",
    "p99": "p99 from publisher to subscriber, in ms",
    "generator": "cores that the generator takes",
    "lost": "lost",
}
FLEET_DETAILS = {
    "idle_cpu": "processor time for each while idle, in µs a second",
    "arrival_seconds": "seconds until all have subscribed",
    "arrival_cpu": "processor time for each arrival, in µs",
    "arrival_failures": "attempts that failed on arrival",
    "return_seconds": "seconds until all are back after they were dropped",
    "return_cpu": "processor time for each return, in µs",
    "return_failures": "attempts that failed on return",
}
RESTART_DETAILS = {"until_open": "of these, until the port is open", "failures": "failed attempts"}

# The figures of one row, by system.
Results = dict[str, Figures]


def cell(value: float | None) -> str:
    if value is None:
        return ""
    if math.isnan(value):
        return "failed"
    return f"{value:.0f}" if value >= 100 or value == round(value) else f"{value:.2f}"


def over(upper: Figures | None, lower: Figures | None) -> float | None:
    if upper is None or lower is None:
        return None
    return upper["value"] / lower["value"] if lower["value"] else math.nan


def show(title: str, results: Results, details: dict[str, str], verdict: str = "|") -> None:
    """Prints a row of the table. `verdict` has the cells for ratio and aim."""
    for name, text in {"value": title, **{it: f"… {details[it]}" for it in details}}.items():
        values = [results.get(system, {}).get(name) for system in SYSTEMS]
        if any(value is not None for value in values):
            last = verdict if name == "value" else "|"
            print(f"| {text} | {' | '.join(map(cell, values))} | {last} |", flush=True)


def against(results: Results, other: str, aim: str) -> str:
    return f"{cell(over(results.get(MILLRACE), results.get(other)))} | {aim} of {other}'s"


@dataclass
class Bench:
    options: argparse.Namespace
    home: Path
    is_whole: bool = True

    def measure(self, setup: Setup, *loads: Callable[[Loads], Figures]) -> list[Figures]:
        """Runs loads one after the other on one start of a system. A failure ends them all."""
        options, found = self.options, []
        rabbitmq = Path(os.environ.get("RABBITMQ_PREFIX", self.home.parent / "rabbitmq/prefix"))
        name, began = f"{setup.system} x {setup.nodes}", time.monotonic()
        try:
            with started(setup, Programs(options.broker, rabbitmq), self.home / "data") as brokers:
                for load in loads:
                    driver = Loads(brokers, self.home / "load", options.seconds, options.patience)
                    found.append(load(driver))
                    shown = ", ".join(f"{key} {cell(it)}" for key, it in found[-1].items())
                    after = time.monotonic() - began
                    print(f"{name}, after {after:.0f} s: {shown}", file=sys.stderr)
        except (LoadError, OSError, subprocess.TimeoutExpired) as error:
            print(f"{name}: {error}", file=sys.stderr)
            self.is_whole = False
        return found + [{"value": math.nan}] * (len(loads) - len(found))

    def chosen(self, *systems: str) -> list[str]:
        return [it for it in systems if it.lower() in self.options.systems]

    def middle(self, load: Callable[[Loads], Figures]) -> Callable[[Loads], Figures]:
        """Repeats a load, and takes the median of each figure, but all losses."""

        def repeated(loads: Loads) -> Figures:
            runs = [load(loads) for _ in range(self.options.passes)]
            columns = {name: [run[name] for run in runs if name in run] for name in runs[0]}
            return {it: (sum if it == "lost" else median)(columns[it]) for it in columns}

        return repeated

    def rate(self, options: str) -> Callable[[Loads], Figures]:
        return self.middle(lambda loads: loads.rate(options))

    def qos0(self) -> None:
        loads = self.rate(FAN_IN), self.rate(FAN_OUT)
        found = {it: self.measure(Setup(it), *loads) for it in self.chosen(MOSQUITTO, MILLRACE)}
        for at, title in enumerate(["1000 publishers to one subscriber", "one publisher to 1000"]):
            results = {system: figures[at] for system, figures in found.items()}
            verdict = against(results, MOSQUITTO, "1")
            show(f"QoS 0, {title}: deliveries a second", results, RATE_DETAILS, verdict)

    def lasting(self) -> None:
        for nodes in self.options.nodes:
            systems = self.chosen(*(SYSTEMS if nodes == 1 else [RABBITMQ, MILLRACE]))
            results = {it: self.measure(Setup(it, nodes), self.rate(PAIRS))[0] for it in systems}
            title = f"QoS 1 into lasting sessions, nodes: {nodes}: messages a second"
            show(title, results, RATE_DETAILS, against(results, RABBITMQ, "3"))

    def queue(self) -> None:
        for system in self.chosen(MILLRACE):
            loads = self.middle(Loads.grpc_rate), self.rate(INTO_QUEUE)
            grpc, mqtt = self.measure(Setup(system, topology=QUEUE), *loads)
            show("gRPC into a queue: messages a second", {system: grpc}, RATE_DETAILS)
            verdict = f"{cell(over(mqtt, grpc))} | 0.5 of gRPC's"
            show("QoS 1 into that queue", {system: mqtt}, RATE_DETAILS, verdict)

    def absent(self) -> None:
        sessions = self.options.absent

        def beside_absent(loads: Loads) -> Figures:
            loads.leave_sessions(sessions)
            return self.rate(PAIRS)(loads)

        for system in self.chosen(MILLRACE):
            none, many = self.measure(Setup(system), self.rate(PAIRS), beside_absent)
            show("QoS 1 into lasting sessions, with no others", {system: none}, RATE_DETAILS)
            verdict = f"{cell(over(many, none))} | 0.9 of that"
            show(f"the same with {sessions} absent ones", {system: many}, RATE_DETAILS, verdict)

    def idle(self, systems: list[str], load: Callable[[Loads], Figures]) -> Results:
        setups = [Setup(system, has_idle_clients=True) for system in self.chosen(*systems)]
        return {setup.system: self.measure(setup, load)[0] for setup in setups}

    def memory(self) -> None:
        results = self.idle(SYSTEMS, lambda loads: loads.memory(self.options.idle))
        title = f"memory of an idle connection, at {self.options.idle}, in KiB"
        show(title, results, {}, against(results, RABBITMQ, "0.25"))

    def restart(self) -> None:
        most = self.options.rabbitmq_returning if self.chosen(RABBITMQ) else self.options.returning
        for devices in sorted({min(most, self.options.returning), self.options.returning}):
            systems = SYSTEMS if devices <= most else [MOSQUITTO, MILLRACE]
            results = self.idle(systems, partial(Loads.restart, devices=devices))
            title = f"seconds until {devices} lasting sessions are back after a restart"
            show(title, results, RESTART_DETAILS, against(results, RABBITMQ, "0.33"))

    def fleet(self) -> None:
        results = self.idle([MOSQUITTO, MILLRACE], lambda loads: loads.fleet(self.options.fleet))
        title = f"{self.options.fleet} lasting sessions arrive at once: memory of each, in KiB"
        show(title, results, FLEET_DETAILS)


def take_turns(options: argparse.Namespace, home: Path) -> None:
    def rate(loads: Loads, load: str) -> float:
        return loads.rate(load)["value"]

    binaries = {MILLRACE: options.broker, "baseline": options.baseline, MOSQUITTO: options.broker}
    with ExitStack() as stack:
        running = {}
        for first, (name, binary) in enumerate(binaries.items(), 1):
            if binary:
                setup = Setup(MOSQUITTO if name == MOSQUITTO else MILLRACE, first=first)
                brokers = stack.enter_context(started(setup, Programs(binary, home), home / name))
                running[name] = Loads(brokers, home / "load", options.seconds, options.patience)
        turns.print_head(list(running))
        for title, load in TURN_LOADS.items():
            systems = {name: partial(rate, loads, load) for name, loads in running.items()}
            turns.print_row(title, systems, options.turns)


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("broker", type=Path, help="release build of millrace")
    parser.add_argument("directory", type=Path, help="for what is installed, data and logs")
    parser.add_argument("--quick", action="store_true", help="all rows in about five minutes")
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=ROWS)
    names = [system.lower() for system in SYSTEMS]
    parser.add_argument("--systems", nargs="+", choices=names, default=names)
    parser.add_argument("--nodes", type=int, nargs="+", choices=[1, 3], default=[1, 3])
    parser.add_argument("--turns", type=int, help="so many for each system, instead of the rows")
    parser.add_argument("--baseline", type=Path, help="another build of millrace, for --turns")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    for name, (full, quick, meaning) in SIZES.items():
        kind = float if name == "seconds" else int
        parser.add_argument(f"--{name}", type=kind, help=f"{meaning} ({full}; quick: {quick})")
    options = parser.parse_args()
    for name, (full, quick, _) in SIZES.items():
        given = getattr(options, name.replace("-", "_"))
        if given is None:
            setattr(options, name.replace("-", "_"), quick if options.quick else full)
        elif given <= 0:
            parser.error(f"--{name} must be above 0")
    options.broker, options.directory = options.broker.resolve(), options.directory.resolve()
    if not os.access(options.broker, os.X_OK):
        parser.error(f"{options.broker} is no program")
    if "mosquitto" in options.systems and not shutil.which("mosquitto"):
        parser.error("mosquitto is not on the path: install it, or leave it out with --systems")
    return options


def main() -> int:
    options = parse()
    home = options.directory / "mqtt"
    if not options.isolated:
        subprocess.run(["go", "build", "-o", home / "load", "."], cwd=HERE, check=True)
        if "rabbitmq" in options.systems and not options.turns:
            subprocess.run([SCRIPTS / "install", options.directory, "rabbitmq"], check=True)
        isolate = str(SCRIPTS / "isolate")
        os.execv(isolate, [isolate, sys.executable, "-B", *sys.argv, "--isolated"])
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    for log in home.glob("*.log"):
        log.unlink()
    if options.turns:
        take_turns(options, home)
        return 0
    bench = Bench(options, home)
    print(f"| | {' | '.join(SYSTEMS)} | ratio | aim |\n|---|--:|--:|--:|--:|---|", flush=True)
    for row in ROWS:
        if row in options.rows:
            getattr(bench, row)()
    return 0 if bench.is_whole else 1


if __name__ == "__main__":
    sys.exit(main())
