"""The loads of run.py. Each runs against brokers that are started, and returns its figures."""

import json
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from threading import Timer

from brokers import Brokers, LoadError

Figures = dict[str, float]

PAYLOAD_BYTES = 64
FAN_IN = "-publishers=1000 -subscribers=1 -window=16 -burst=8"
FAN_OUT = "-publishers=1 -subscribers=1000 -window=64 -burst=16"
PAIRS = "-publishers=50 -pairs -qos=1 -lasting -window=64 -burst=8"
LONE = "-publishers=1 -pairs -qos=1 -lasting -window=1 -burst=1"
MANY = "-publishers=1000 -pairs -qos=1 -lasting -window=1 -burst=1"
INTO_QUEUE = "-publishers=50 -subscribers=0 -qos=1 -window=64 -burst=8"
LASTING = "-qos=1 -lasting"
GRPC_PUBLISHERS = 2
# Memory is read after this time, so that the buffers of the handshakes are gone.
SETTLE_SECONDS = 3

QUEUE = """\
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: readings}
spec:
  bindings:
  - {topic: {name: amq.topic}, subject: "*.*.data"}
"""

RUNS = count()


@dataclass
class Generator:
    """The load generator at work."""

    process: subprocess.Popen[str]

    def read(self) -> Figures:
        line = self.process.stdout.readline() if self.process.stdout else ""
        if not line:
            raise LoadError("the generator has failed, or has taken longer than --patience")
        return dict(json.loads(line))

    def ask(self, command: str) -> Figures:
        print(command, file=self.process.stdin, flush=True)
        return self.read()


@dataclass
class Loads:
    brokers: Brokers
    program: Path
    seconds: float
    # Time limit for each run of the generator.
    patience: float

    @contextmanager
    def generator(self, load: str, options: str) -> Iterator[Generator]:
        servers = ",".join(f"{host}:1883" for host in self.brokers.hosts())
        command = [str(self.program), load, f"-servers={servers}", f"-prefix=run{next(RUNS)}"]
        command += [f"-seconds={self.seconds}", f"-payload={PAYLOAD_BYTES}", *options.split()]
        pipe = subprocess.PIPE
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as process:
            watchdog = Timer(self.patience, process.kill)
            watchdog.start()
            try:
                yield Generator(process)
            finally:
                watchdog.cancel()
                process.kill()

    def rate(self, options: str) -> Figures:
        """Messages a second, and what each costs the brokers and the generator."""
        with self.generator("rate", options) as generator:
            generator.read()
            before = self.brokers.usage()
            found = generator.read()
            busy = self.brokers.usage().seconds - before.seconds
            lost = generator.read()["lost"]
        if not found["messages"] or (lost > 0 and "-qos=1" in options):
            raise LoadError(f"{found['messages']} messages have arrived, and {lost} are lost")
        figures = {
            "value": found["messages"] / found["seconds"],
            "cpu": busy / found["messages"] * 1e6,
            "generator": found["generator_seconds"] / found["seconds"],
            "lost": lost,
        }
        return figures | ({"p99": found["p99_seconds"] * 1e3} if "p99_seconds" in found else {})

    def grpc_rate(self) -> Figures:
        """The same for `millrace publish --lines` into the queue."""
        command = [str(self.brokers.programs.millrace), "publish", "queue/readings", "--lines"]
        command += ["--server=http://127.0.0.1:7070", "--subject=run.0.data"]
        lines = (b"x" * PAYLOAD_BYTES + b"\n") * 1000
        before = self.brokers.usage()

        def publish(_: int) -> int:
            sent = 0
            with subprocess.Popen(command, stdin=subprocess.PIPE) as process:
                while process.stdin and time.monotonic() < before.at + self.seconds:
                    process.stdin.write(lines)
                    sent += 1000
            if process.returncode:
                raise LoadError("`millrace publish` has failed")
            return sent

        with ThreadPoolExecutor(GRPC_PUBLISHERS) as pool:
            sent = sum(pool.map(publish, range(GRPC_PUBLISHERS)))
        after = self.brokers.usage()
        busy = after.seconds - before.seconds
        return {"value": sent / (after.at - before.at), "cpu": busy / sent * 1e6}

    def leave_sessions(self, sessions: int) -> None:
        with self.generator("absent", f"-count={sessions} {LASTING}") as generator:
            generator.read()

    def storm(self, generator: Generator, devices: int, name: str) -> Figures:
        before = self.brokers.usage()
        found = generator.ask("arrive")
        busy = self.brokers.usage().seconds - before.seconds
        return {
            f"{name}_seconds": found["seconds"],
            f"{name}_cpu": busy / devices * 1e6,
            f"{name}_failures": found["failures"],
            f"{name}_resumed": found["resumed"],
        }

    def idle(self, generator: Generator, devices: int) -> Figures:
        """Lets all devices arrive. Returns what each costs, then and afterwards."""
        time.sleep(SETTLE_SECONDS)
        empty = self.brokers.usage()
        figures = self.storm(generator, devices, "arrival")
        time.sleep(SETTLE_SECONDS)
        first = self.brokers.usage()
        time.sleep(self.seconds)
        last = self.brokers.usage()
        if (missing := devices - generator.ask("count")["open"]) != 0:
            raise LoadError(f"the broker has ended {missing} idle connections")
        busy = (last.seconds - first.seconds) / (last.at - first.at)
        memory = (last.bytes - empty.bytes) / devices / 1024
        return figures | {"value": memory, "idle_cpu": busy / devices * 1e6}

    def memory(self, devices: int) -> Figures:
        with self.generator("fleet", f"-count={devices}") as generator:
            return self.idle(generator, devices)

    def fleet(self, devices: int) -> Figures:
        with self.generator("fleet", f"-count={devices} {LASTING}") as generator:
            figures = self.idle(generator, devices)
            generator.ask("drop")
            figures |= self.storm(generator, devices, "return")
        check_resumed(figures["return_resumed"], devices)
        return figures

    def restart(self, devices: int) -> Figures:
        """Seconds from the start of the new process until all devices have their sessions."""
        with self.generator("fleet", f"-count={devices} {LASTING}") as generator:
            generator.ask("arrive")
            self.brokers.stop()
            generator.ask("drop")
            began = time.monotonic()
            self.brokers.launch()
            found = generator.ask("arrive")
            took = time.monotonic() - began
        check_resumed(found["resumed"], devices)
        return {"value": took, "until_open": took - found["seconds"], "failures": found["failures"]}


def check_resumed(resumed: float, devices: int) -> None:
    if resumed != devices:
        raise LoadError(f"only {resumed} of {devices} devices have found their sessions")
