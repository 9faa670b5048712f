"""Broker processes for tests, which can be killed and started again."""

import atexit
import os
import random
import signal
import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Literal

import grpc

from millrace_client import _wire

Advertised = Literal["own", "next", "nobody"]

# A lease of the queue `patient` outlasts every test, however late a client connects again.
TOPOLOGY = """
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: billing}
spec: {delivery: {ackDeadline: 2s, maxDeliveries: 3, backoff: {initial: 10ms, max: 10ms}}}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: patient}
spec: {delivery: {ackDeadline: 10m}}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: small}
spec: {limits: {maxMessages: 10}}
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: orders}
spec: {partitions: 3}
"""


class Broker:
    """Runs `millrace serve` on a free port, and keeps the port after a restart."""

    def __init__(self, place: Path, *options: str) -> None:
        self._place = place
        self.options = list(options)
        self._listen = f"127.0.0.1:{free_port()}"
        place.mkdir(exist_ok=True)
        (place / "topology.yaml").write_text(TOPOLOGY)

    @property
    def url(self) -> str:
        return f"http://{self._listen}"

    def start(self) -> None:
        self.launch()
        self.wait()

    def launch(self) -> None:
        self._ready = self._place / "ready.json"
        self._ready.unlink(missing_ok=True)
        arguments = [
            os.environ["MILLRACE_BIN"],
            "serve",
            f"--data-dir={self._place / 'data'}",
            f"--topology={self._place / 'topology.yaml'}",
            f"--listen={self._listen}",
            "--control-listen=127.0.0.1:0",
            "--metrics-listen=127.0.0.1:0",
            "--journal-file-size=8Mi",
            f"--ready-file={self._ready}",
            *self.options,
        ]
        with (self._place / "log").open("ab") as log:
            self._process = subprocess.Popen(arguments, stderr=log)

    def wait(self) -> None:
        end = time.monotonic() + 60
        while not self._ready.exists():
            assert self._process.poll() is None, (self._place / "log").read_text()
            assert time.monotonic() < end, "the broker did not get ready"
            time.sleep(0.01)

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()

    def send(self, number: signal.Signals) -> None:
        self._process.send_signal(number)


class Cluster:
    """Three brokers.

    They tell clients their own addresses, or each that of the next broker, or one at which nobody
    answers.
    """

    def __init__(self, place: Path, advertise: Advertised) -> None:
        ports = [free_port() for _ in range(3)]
        peers = ",".join(f"127.0.0.1:{port}" for port in ports)
        self.brokers = [
            Broker(
                place / str(port),
                f"--peer-listen=127.0.0.1:{port}",
                f"--peer-advertise=127.0.0.1:{port}",
                f"--peers={peers}",
                # With few shards, the leaders are in their places soon.
                "--shards=4",
            )
            for port in ports
        ]
        nowhere = f"127.0.0.1:{free_port()}"
        for number, broker in enumerate(self.brokers):
            if advertise != "own":
                following = self.brokers[(number + 1) % len(self.brokers)]
                told = nowhere if advertise == "nobody" else following.url.removeprefix("http://")
                broker.options.append(f"--advertise={told}")
            broker.launch()
        for broker in self.brokers:
            broker.wait()

    def leader_first(self, address: str) -> list[Broker]:
        """Returns the brokers, beginning with the one that leads a queue."""
        end = time.monotonic() + 30
        while time.monotonic() < end:
            states = [self._ask(broker, "Metadata", _wire.RoutingState) for broker in self.brokers]
            located = self._ask(self.brokers[0], "Locate", _wire.LocateResponse, address)
            shards = located.located[0].shards
            for leader in states[0].leaders:
                if leader.shard in shards and all(state.leaders for state in states):
                    return sorted(
                        self.brokers,
                        key=lambda one: states[self.brokers.index(one)].node_id != leader.node_id,
                    )
            time.sleep(0.05)
        raise AssertionError(f"nobody leads {address}")

    def kill(self) -> None:
        for broker in self.brokers:
            broker.kill()

    @staticmethod
    def _ask(broker: Broker, method: str, reply: Any, *addresses: str) -> Any:
        request = _wire.LocateRequest(addresses=addresses)
        with grpc.insecure_channel(broker.url.removeprefix("http://")) as channel:
            call = channel.unary_unary(
                f"/millrace.v1.Routing/{method}",
                _wire.LocateRequest.SerializeToString,
                reply.FromString,
            )
            return call(request, timeout=10)


def wait_until(is_true: Callable[[], object]) -> None:
    end = time.monotonic() + 60
    while not is_true():
        assert time.monotonic() < end, "the condition did not come true"
        time.sleep(0.01)


def free_port() -> int:
    """Reserves a port until the tests end, so that it stays free while a broker (re)starts.

    The port is below those that the system assigns, and all tests of Millrace reserve a TCP port by
    binding the UDP port with the same number.
    """
    for port in random.sample(range(10_000, 30_000), 1000):
        reservation = socket.socket(type=socket.SOCK_DGRAM)
        try:
            reservation.bind(("127.0.0.1", port))
            socket.create_server(("127.0.0.1", port)).close()
        except OSError:
            reservation.close()
        else:
            atexit.register(reservation.close)
            return port
    raise AssertionError("no port is free")
