#!/usr/bin/env python3
"""Runs RabbitMQ's PerfTest against its quorum queues and against Millrace (MILLRACE_BIN), and
prints the ratios. One system runs at a time, and shares the cores with PerfTest. The first third of
each run is left out. Each figure goes to stderr when it is measured. The exit code is 1 if one is
missing.
"""

import argparse
import json
import math
import os
import resource
import shutil
import subprocess
import sys
import time
from collections import defaultdict
from pathlib import Path

HERE = Path(__file__).resolve().parent
SCRIPTS = HERE.parents[1] / "cluster/rabbitmq"
# Each row with the loads that it needs. A load comes before those that leave many objects behind.
ROWS = {
    "rate": ["rate"],
    "confirm": ["rate", "confirm"],
    "calls": ["calls"],
    "exchange": ["rate", "exchange"],
    "bindings": ["exchange", "bindings"],
    "queues": ["queues"],
    "memory": ["memory"],
}

# The figures of each load, by their names.
Figures = defaultdict[str, dict[str, float]]


def measure(options: argparse.Namespace, system: str, nodes: int, pace: int) -> Figures:
    figures: Figures = defaultdict(dict)
    loads = [load for load in ROWS if any(load in ROWS[row] for row in options.rows)]
    sizes = ("seconds", "patience", "queues", "bindings", "connections")
    plan = {name: getattr(options, name) for name in sizes}
    plan |= {"system": system, "nodes": nodes, "pace": pace}
    # Memory that other loads have freed would hide that of the connections.
    together = [load for load in loads if load != "memory"]
    for group in filter(None, [together, loads[len(together) :]]):
        script = ["python/bin/python", "-Wignore", str(HERE / "measure.py")]
        command = [str(SCRIPTS / "isolate"), *script, json.dumps(plan | {"loads": group})]
        began = time.monotonic()
        with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
            for load, found in map(json.loads, process.stdout or []):
                figures[load] = found
                shown = ", ".join(f"{name} {cell(value)}" for name, value in found.items())
                after = f"after {time.monotonic() - began:.0f} s"
                print(f"{system} x {nodes}, {load}, {after}: {shown}", file=sys.stderr)
        for node in range(nodes):
            shutil.rmtree(f"data-bench/{node + 1}", ignore_errors=True)
    return figures


def cell(value: float) -> str:
    return "failed" if math.isnan(value) else f"{value:.0f}" if value >= 100 else f"{value:.2f}"


def compare(options: argparse.Namespace, nodes: int) -> bool:
    """Prints the rows for a number of nodes. Returns false if a figure is missing."""
    theirs = measure(options, "rabbitmq", nodes, 0)
    pace = round(theirs["confirm"].get("pace", theirs["rate"].get("value", 0) / 2))
    systems = [theirs, measure(options, "millrace", nodes, pace)]

    def both(load: str, name: str = "value") -> list[float]:
        return [it[load].get(name, math.nan) for it in systems]

    def over(upper: list[float], lower: list[float]) -> list[float]:
        return [a / b if b else math.nan for a, b in zip(upper, lower, strict=True)]

    def show(title: str, figures: list[float], aim: str) -> None:
        cells = " | ".join(map(cell, [*figures, *over(figures[1:], figures[:1])]))
        print(f"| {title} | {nodes} | {cells} | {aim} |", flush=True)

    rows = {
        "rate": ("messages a second, with confirms and acks", "ratio 3"),
        "confirm": (f"p99 of a confirm at {pace} a second, in ms", "ratio 0.5"),
        "calls": ("calls a second, each with a new exclusive reply queue", "ratio 3"),
        "exchange": ("through an exchange, over straight to the queue", "Millrace 0.9"),
        "bindings": (f"{options.bindings} bindings, over 10", "Millrace 0.8"),
        "queues": (f"messages a second in {options.queues} busy queues", "ratio 3"),
        "memory": ("memory of an idle connection with one consumer, in KiB", "ratio 0.5"),
    }
    for row in (row for row in ROWS if row in options.rows):
        title, aim = rows[row]
        is_relative = row in ("exchange", "bindings")
        show(title, over(both(row), both(ROWS[row][0])) if is_relative else both(row), aim)
        if row != "memory":
            show("… the brokers' processor time for each, in µs", both(row, "cpu"), "")
    return all(it[load] for it in systems for row in options.rows for load in ROWS[row])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path, help="for packages, data and logs")
    parser.add_argument("--nodes", type=int, nargs="+", choices=[1, 3], default=[1, 3])
    parser.add_argument("--rows", nargs="+", choices=list(ROWS), default=list(ROWS))
    for name, default, meaning in [
        ("seconds", 30, "of each run"),
        ("patience", 600, "seconds for the preparation of a run"),
        ("queues", 1000, "of the row `queues`"),
        ("bindings", 10_000, "of the row `bindings`"),
        ("connections", 5000, "of the row `memory`"),
    ]:
        text = f"{meaning} (default: {default})"
        parser.add_argument(f"--{name}", type=int, default=default, help=text)
    options = parser.parse_args()
    if options.seconds < 3:
        parser.error("--seconds must be at least 3")
    directory = options.directory.resolve()
    subprocess.run([SCRIPTS / "install", directory, "python", "java", "rabbitmq"], check=True)
    os.environ.setdefault("RABBITMQ_PREFIX", str(directory / "rabbitmq/prefix"))
    # The statistics of the management plug-in would cost RabbitMQ memory and processor time.
    os.environ["RABBITMQ_SETTING"] = "management_agent.disable_metrics_collector = true"
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(most, 16384), most))
    os.chdir(directory)
    print("| | nodes | RabbitMQ | Millrace | ratio | aim |\n|---|--:|--:|--:|--:|---|", flush=True)
    are_whole = [compare(options, nodes) for nodes in options.nodes]
    return 0 if all(are_whole) else 1


if __name__ == "__main__":
    sys.exit(main())
