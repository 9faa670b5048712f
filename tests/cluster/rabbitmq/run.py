#!/usr/bin/env python3
"""Runs test suites and programs for RabbitMQ against Millrace (MILLRACE_BIN), or against RabbitMQ.

The cases of differences.txt have to fail, and no others. GO_TESTS selects tests of amqp091-go by a
regular expression, and RANDOM_SEEDS (FIRST..END) the random sequences.
"""

import argparse
import os
import re
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path
from xml.etree import ElementTree

HERE = Path(__file__).resolve().parent
# Time limits for one test of a suite, and for one of our programs.
TEST_SECONDS = 300
PROGRAM_SECONDS = 900


@dataclass
class Result:
    name: str
    outcome: str  # passed, failed or skipped
    output: str = ""


def execute(command: list[str], seconds: int, directory: str = ".") -> tuple[bool, str]:
    """Returns whether the command has succeeded, and its output."""
    done = subprocess.run(
        ["timeout", "--kill-after=5", str(seconds), *command],
        cwd=directory,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        check=False,
    )
    return done.returncode == 0, done.stdout.decode(errors="replace")


def go_tests() -> Iterator[Result]:
    """Each test has a process of its own, so that a panic ends no other one."""
    for name in execute(["go/tests", "-test.list", "^Test"], TEST_SECONDS)[1].split():
        if not re.match(os.environ.get("GO_TESTS", ""), name):
            continue
        is_good, output = execute(["go/tests", "-test.v", "-test.run", f"^{name}$"], TEST_SECONDS)
        is_skipped = f"--- SKIP: {name} " in output
        yield Result(name, "skipped" if is_skipped else "passed" if is_good else "failed", output)


def pytest(package: str, *selection: str) -> Iterator[Result]:
    report = Path("python", package, "report.xml").absolute()
    report.unlink(missing_ok=True)
    options = ["-q", f"--timeout={TEST_SECONDS}", f"--junitxml={report}", *selection]
    command = [str(Path("python/bin/pytest").absolute()), "-opython_classes=test_*", *options]
    output = execute(command, PROGRAM_SECONDS, f"python/{package}")[1]
    if not report.exists():
        yield Result("pytest", "failed", output)
        return
    for case in ElementTree.parse(report).iter("testcase"):
        name = f"{case.attrib['classname'].split('.')[-1]}.{case.attrib['name']}"
        errors = [it.text or "" for it in case if it.tag in ("failure", "error")]
        is_skipped = case.find("skipped") is not None
        outcome = "failed" if errors else "skipped" if is_skipped else "passed"
        yield Result(name, outcome, "\n".join(errors))


def program(*command: str) -> Iterator[Result]:
    """Runs a program that prints `ok NAME` or `FAILED NAME` for each case, and then `done`."""
    output = execute(list(command), PROGRAM_SECONDS)[1]
    since = 0
    for found in re.finditer(r"^(ok|FAILED) (\S+)$", output, re.MULTILINE):
        outcome = "passed" if found[1] == "ok" else "failed"
        yield Result(found[2], outcome, output[since : found.start()])
        since = found.end()
    if "done" not in output.splitlines():
        yield Result("exit", "failed", output[since:])


def python(script: str) -> Iterator[Result]:
    return program("python/bin/python", str(HERE / script))


def java(main: str) -> Iterator[Result]:
    return program("java", "-XX:TieredStopAtLevel=1", "-cp", "java/classes:java/dependency/*", main)


# Each suite with the parts that it needs. `rabbitmq` is a second broker, at 127.0.0.9.
SUITES: dict[str, tuple[list[str], Callable[[], Iterator[Result]]]] = {
    "kombu": (["python"], lambda: pytest("kombu", "t/integration/test_py_amqp.py")),
    # The tests of TLS need hosts on the internet, or certificates that the archive lacks.
    "py-amqp": (["python"], lambda: pytest("amqp", "t/integration/test_rmq.py", "-k", "not tls")),
    "celery": (["python"], lambda: python("celery_cases.py")),
    "spring": (["java"], lambda: java("SpringCases")),
    "jms": (["java"], lambda: java("JmsCases")),
    "http": (["python"], lambda: python("http_cases.py")),
    "protocols": (["python"], lambda: python("protocol_cases.py")),
    "shovel": (["python", "rabbitmq"], lambda: python("shovel_cases.py")),
    "random": (["python", "rabbitmq"], lambda: python("random_cases.py")),
    "amqp091-go": (["go"], go_tests),
}
ONLY_MILLRACE = ["protocols", "shovel"]


def reason(broker: str, case: str) -> str | None:
    """The heading under which differences.txt has the case for this broker."""
    heading = ""
    for line in (HERE / "differences.txt").read_text().splitlines():
        if not line.startswith(" "):
            heading = line
        elif fnmatchcase(case, line.strip()):
            whose = heading.split(":")[0].lower().split(", ")
            if broker in whose:
                return heading
    return None


def run_suite(broker: str, suite: str) -> Counter[str]:
    counts: Counter[str] = Counter()
    for result in SUITES[suite][1]():
        why, verdict = reason(broker, f"{suite} {result.name}"), result.outcome
        if why and verdict == "failed":
            verdict = "known"
        elif why and verdict == "passed" and "sometimes" not in why.split(":")[0]:
            verdict, result.output = "failed", f"passes, but differences.txt says: {why}"
        if verdict == "failed":
            print(f"FAILED {suite} {result.name}\n{result.output[-4000:]}", flush=True)
        counts[verdict] += 1
    if not counts:
        counts["failed"] += 1
    print(
        f"{suite} with {broker}: {counts['passed']} passed, {counts['known']} known differences, "
        f"{counts['failed']} failed, {counts['skipped']} skipped by the suite",
        flush=True,
    )
    return counts


def isolated(broker: str, suites: list[str]) -> int:
    def start(system: str, first: int) -> None:
        data = Path(f"data-{broker}-{first}").absolute()
        subprocess.run([HERE / "start", system, "1", str(first), data], check=True)

    start(broker, 1)
    counts: Counter[str] = Counter()
    has_second = False
    for suite in suites:
        if "rabbitmq" in SUITES[suite][0] and not has_second:
            start("rabbitmq", 9)
            has_second = True
        counts += run_suite(broker, suite)
    print(
        f"cases: {counts['passed'] + counts['known']} passed, {counts['failed']} failed, 0 skipped"
    )
    return min(counts["failed"], 1)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path, help="for packages, data and logs")
    parser.add_argument("suites", nargs="*", help=f"default: {', '.join(SUITES)}")
    parser.add_argument("--broker", choices=["millrace", "rabbitmq"], default="millrace")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_intermixed_args()
    broker, directory = options.broker, options.directory.resolve()
    offered = [name for name in SUITES if broker == "millrace" or name not in ONLY_MILLRACE]
    suites = options.suites or offered
    if unknown := set(suites) - set(offered):
        parser.error(f"no such suite for {broker}: {', '.join(sorted(unknown))}")
    if options.isolated:
        return isolated(broker, suites)

    parts = {part for suite in suites for part in SUITES[suite][0]} | ({broker} - {"millrace"})
    subprocess.run([HERE / "install", directory, *sorted(parts)], check=True)
    # Proxies and the credentials of a cloud stay outside.
    kept = ("PATH", "MILLRACE_BIN", "RABBITMQ_PREFIX", "RANDOM_SEEDS", "GO_TESTS")
    environment = {
        "RABBITMQ_PREFIX": str(directory / "rabbitmq/prefix"),
        "AWS_EC2_METADATA_DISABLED": "true",
        "PYTHONDONTWRITEBYTECODE": "1",
        "LANG": "C.UTF-8",
        # Idle schedulers of Erlang would spin.
        "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "+sbwt none +sbwtdcpu none +sbwtdio none",
    } | {name: os.environ[name] for name in kept if name in os.environ}
    again = [
        sys.executable,
        str(HERE / "run.py"),
        str(directory),
        *suites,
        "--broker",
        broker,
        "--isolated",
    ]
    return subprocess.call([HERE / "isolate", *again], cwd=directory, env=environment)


if __name__ == "__main__":
    sys.exit(main())
