"""The broker of the scripts `recorded*.py`, which all take these arguments:

    write|read KAFKA AMQP MQTT SQS GRPC CONTROL METRICS MILLRACE

They are the broker's ports and its program. `write` leaves data in a released broker, for its
recordings. `read` expects that data from a later version, on any date. Recordings never change, so
`read` may only expect what all of them have that the script has written to.
"""

import shlex
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass

HOST = "127.0.0.1"
VERB, MILLRACE = sys.argv[1], sys.argv[9]
KAFKA_PORT, AMQP_PORT, MQTT_PORT, SQS_PORT = map(int, sys.argv[2:6])
GRPC_PORT, CONTROL_PORT, METRICS_PORT = map(int, sys.argv[6:9])
LIMIT_SECONDS = 60
# Outlasts the recording. The tests of `millrace-node` wait for it in virtual time.
DELAY_MS = 10 * 60 * 1000


def expect(found: object, wanted: object) -> None:
    assert found == wanted, f"{found!r} is not {wanted!r}"


def until(what: str, holds: Callable[[], object], seconds: float = LIMIT_SECONDS) -> None:
    end = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < end, f"still waiting for {what}"
        time.sleep(0.1)


@dataclass(frozen=True)
class CommandLine:
    """Runs `millrace` against one broker."""

    server: str
    control: str

    def command(self, line: str) -> list[str]:
        if line.startswith(("link", "restore", "resume")):
            return [MILLRACE, *shlex.split(line), "--control", self.control]
        return [MILLRACE, *shlex.split(line), "--server", self.server]

    def attempt(self, line: str) -> subprocess.CompletedProcess[str]:
        command = self.command(line)
        return subprocess.run(
            command, input="", capture_output=True, text=True, timeout=LIMIT_SECONDS
        )

    def __call__(self, line: str) -> str:
        done = self.attempt(line)
        assert done.returncode == 0, done
        return done.stdout

    def await_output(self, line: str, text: str) -> None:
        try:
            until(f"{text!r} from `{line}`", lambda: text in self.attempt(line).stdout)
        except AssertionError as error:
            raise AssertionError(self.attempt(line)) from error

    def take(self, queue: str, count: int) -> list[str]:
        return self(f"consume {queue} --count {count} --format raw").splitlines()


millrace = CommandLine(f"http://{HOST}:{GRPC_PORT}", f"http://{HOST}:{CONTROL_PORT}")
