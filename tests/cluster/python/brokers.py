"""Clusters of real brokers with every protocol, for tests that start their own."""

import json
import os
import re
import shlex
import socket
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

HOST = "127.0.0.1"
LIMIT_SECONDS = 90
FRONTS = ["amqp", "kafka", "kafkasingle", "mqtt", "rabbithttp", "sqs"]
CONTROL_COMMANDS = ("backup", "link", "nodes", "resume --all", "shards", "transfer")
# Requests stay on this machine, whatever proxy the environment names.
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
# A process that the main thread starts with this prefix ends with this program.
MORTAL = ["setpriv", "--pdeathsig", "KILL"]
RESERVED: list[socket.socket] = []


def until(what: str, holds: Callable[[], object], seconds: float = LIMIT_SECONDS) -> None:
    end = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < end, f"waited in vain until {what}"
        time.sleep(0.5)


def failure(call: Callable[..., object], *arguments: object) -> str:
    """The text of the assertion that a call fails, if any."""
    try:
        call(*arguments)
    except AssertionError as error:
        return str(error)
    return ""


def free_port() -> int:
    """Reserves a TCP port by holding the UDP port with its number, as the test kit does."""
    for step in range(20_000):
        port = 10_000 + (os.getpid() * 193 + step) % 20_000
        reservation = socket.socket(type=socket.SOCK_DGRAM)
        try:
            reservation.bind((HOST, port))
            socket.create_server((HOST, port)).close()
        except OSError:
            reservation.close()
        else:
            RESERVED.append(reservation)
            return port
    raise OSError("no port is free")


class Node:
    """A broker that keeps its ports and its disk when it starts again."""

    def __init__(self, binary: str, folder: Path) -> None:
        self.binary, self.data, self.log = binary, folder / "data", folder / "log"
        self.data.mkdir(parents=True)
        self.port = {it: free_port() for it in ["grpc", "control", "metrics", "peer", *FRONTS]}
        self.options = ["--data-dir", str(self.data), "--listen", self.address("grpc")]
        self.options += ["--shards", "2", "--client-objects", "1000", "--journal-file-size", "4Mi"]
        for name in ["control", "metrics", *FRONTS]:
            self.options += [f"--{name}-listen", self.address(name)]
        self.prefix: list[str] = []
        self.process: subprocess.Popen[bytes] | None = None

    def address(self, listener: str) -> str:
        return f"{HOST}:{self.port[listener]}"

    def launch(self) -> None:
        with self.log.open("ab") as log:
            command = [*MORTAL, *self.prefix, self.binary, "serve", *self.options]
            self.process = subprocess.Popen(command, stdout=log, stderr=log)

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()
        self.process = None

    def stop(self) -> None:
        assert self.process
        self.process.terminate()
        assert self.process.wait(LIMIT_SECONDS) == 0, "the broker has not stopped cleanly"
        self.process = None

    def get(self, path: str) -> str:
        """A page of the port for metrics; empty unless its status is 200."""
        assert self.process and self.process.poll() is None, "the broker has ended"
        try:
            with HTTP.open(f"http://{self.address('metrics')}/{path}", timeout=10) as reply:
                return str(reply.read().decode())
        except OSError:
            return ""

    def is_ready(self) -> bool:
        """True if the node serves, at the highest feature level that it has."""
        metrics = self.get("readyz") and self.get("metrics")
        levels = re.findall(r"(?m)^millrace_(?:node|cluster)_feature_level (\S+)", metrics)
        return len(levels) == 2 and levels[0] == levels[1]

    def run(self, line: str, *more: str, stdin: str = "") -> str:
        """Runs the command line against this node, and returns what it has printed."""
        is_control = line.startswith(CONTROL_COMMANDS)
        option, listener = ("--control", "control") if is_control else ("--server", "grpc")
        words = [*shlex.split(line), *more, option, f"http://{self.address(listener)}"]
        done = subprocess.run(
            [self.binary, *words], input=stdin, capture_output=True, text=True, timeout=180
        )
        assert done.returncode == 0, f"`{line}`: {done.stderr.strip() or done.stdout.strip()}"
        return done.stdout

    def show(self, line: str, *more: str) -> Any:
        return json.loads(self.run(f"{line} -o json", *more))


class Cluster:
    """Nodes that are not started yet. Clients use the first one."""

    def __init__(self, binary: str, folder: Path, size: int, options: Iterable[str] = ()) -> None:
        self.nodes = [Node(binary, folder / str(n)) for n in range(size)]
        self.first = self.nodes[0]
        peers = ",".join(node.address("peer") for node in self.nodes)
        for node in self.nodes:
            node.options += options
            if size > 1:
                node.options += ["--peer-listen", node.address("peer"), "--peers", peers]

    def start(self) -> None:
        """Starts the nodes that do not run, and waits until all serve."""
        for node in self.nodes:
            if not node.process:
                node.launch()
        for node in self.nodes:
            until("the broker is ready", node.is_ready)

    def kill(self) -> None:
        for node in self.nodes:
            node.kill()
