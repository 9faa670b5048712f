"""Starts and stops Millrace, Mosquitto and RabbitMQ for run.py, in a network of their own.

Node N has the address 127.0.0.N with the usual ports.
"""

import errno
import os
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException
from pathlib import Path

# Brokers get the environment of the image.
AS_IN_IMAGE = ["env", "MALLOC_MMAP_THRESHOLD_=131072"]
MILLRACE, MOSQUITTO, RABBITMQ = "Millrace", "Mosquitto", "RabbitMQ"
START_SECONDS_MAX = STOP_SECONDS_MAX = 600
# No broker may limit the messages in flight below the generator's window.
IN_FLIGHT = 256

MOSQUITTO_SETTINGS = f"""\
listener 1883 {{host}}
allow_anonymous true
user root
connection_messages false
persistence true
persistence_location {{data}}/
max_inflight_messages {IN_FLIGHT}
max_queued_messages 100000
"""

RABBITMQ_SETTINGS = f"""\
listeners.tcp = none
mqtt.listeners.tcp.1 = {{host}}:1883
mqtt.durable_queue_type = quorum
mqtt.prefetch = {IN_FLIGHT}
mqtt.tcp_listen_options.backlog = 4096
mqtt.tcp_listen_options.nodelay = true
log.console = true
log.console.level = warning
log.file = false
cluster_formation.peer_discovery_backend = classic_config
"""

# As in RabbitMQ's own benchmark of many connections of MQTT. The defaults take more memory.
RABBITMQ_SMALL_BUFFERS = """\
mqtt.tcp_listen_options.sndbuf = 1024
mqtt.tcp_listen_options.recbuf = 1024
mqtt.tcp_listen_options.buffer = 1024
"""


class LoadError(Exception):
    """A load has given no figure."""


@dataclass
class Programs:
    millrace: Path
    # The directory in which RabbitMQ is installed.
    rabbitmq: Path


@dataclass
class Setup:
    """Which broker runs, and how."""

    system: str
    nodes: int = 1
    # For Millrace: the YAML of its queues.
    topology: str = ""
    has_idle_clients: bool = False
    # Number of the first node, for systems that run at the same time.
    first: int = 1


@dataclass
class Usage:
    """Memory and processor time of all nodes at one moment."""

    at: float
    bytes: int = 0
    seconds: float = 0


@dataclass
class Brokers:
    """The nodes of one system."""

    setup: Setup
    programs: Programs
    data: Path
    processes: list[subprocess.Popen[bytes]] = field(default_factory=list)

    def hosts(self) -> list[str]:
        return [f"127.0.0.{self.setup.first + node}" for node in range(self.setup.nodes)]

    def launch(self) -> None:
        """Starts all nodes with the data that they have, and does not wait."""
        commands = {MILLRACE: self.millrace, MOSQUITTO: self.mosquitto, RABBITMQ: self.rabbitmq}
        self.processes = []
        for node, host in enumerate(self.hosts(), self.setup.first):
            data = self.data / str(node)
            data.mkdir(parents=True, exist_ok=True)
            command = commands[self.setup.system](host, data)
            with (self.data.parent / f"{self.setup.system}-{node}.log").open("ab") as log:
                self.processes.append(subprocess.Popen(command, stdout=log, stderr=log))

    def millrace(self, host: str, data: Path) -> list[str]:
        ports = {"": 7070, "control-": 7071, "metrics-": 7072, "mqtt-": 1883}
        command = [*AS_IN_IMAGE, str(self.programs.millrace), "serve", f"--data-dir={data}"]
        if self.setup.nodes > 1:
            ports["peer-"] = 7073
            command.append("--peers=" + ",".join(f"{peer}:7073" for peer in self.hosts()))
        if self.setup.topology:
            (self.data / "topology.yaml").write_text(self.setup.topology)
            command.append(f"--topology={self.data}/topology.yaml")
        return command + [f"--{kind}listen={host}:{port}" for kind, port in ports.items()]

    def mosquitto(self, host: str, data: Path) -> list[str]:
        (data / "mosquitto.conf").write_text(MOSQUITTO_SETTINGS.format(host=host, data=data))
        return ["mosquitto", "-c", str(data / "mosquitto.conf")]

    def rabbitmq(self, host: str, data: Path) -> list[str]:
        settings = RABBITMQ_SETTINGS.format(host=host)
        for node in range(1, self.setup.nodes + 1):
            settings += f"cluster_formation.classic_config.nodes.{node} = rabbit{node}@localhost\n"
        if self.setup.has_idle_clients:
            settings += RABBITMQ_SMALL_BUFFERS
        (data / "rabbitmq.conf").write_text(settings)
        (data / "plugins").write_text("[rabbitmq_mqtt].")
        cookie = self.data / ".erlang.cookie"
        if not cookie.exists():
            cookie.touch(0o600)
            cookie.write_text("bench")
        variables = {
            "HOME": self.data,
            "PATH": f"{self.programs.rabbitmq}/bin:{os.environ['PATH']}",
            "RABBITMQ_NODENAME": f"rabbit{data.name}@localhost",
            "RABBITMQ_DIST_PORT": 25672 + int(data.name),
            "RABBITMQ_CONFIG_FILE": data / "rabbitmq.conf",
            "RABBITMQ_MNESIA_BASE": data / "store",
            "RABBITMQ_LOG_BASE": data,
            "RABBITMQ_PID_FILE": data / "pid",
            "RABBITMQ_ENABLED_PLUGINS_FILE": data / "plugins",
        }
        return ["env", *(f"{name}={value}" for name, value in variables.items()), "rabbitmq-server"]

    def pids(self) -> list[int]:
        if self.setup.system != RABBITMQ:
            return [process.pid for process in self.processes]
        # A shell script starts the virtual machine.
        return [int(file.read_text()) for file in self.data.glob("*/pid")]

    def wait_until(self, holds: Callable[[str], bool]) -> None:
        until = time.monotonic() + START_SECONDS_MAX
        while not all(map(holds, self.hosts())):
            if time.monotonic() > until or any(it.poll() is not None for it in self.processes):
                raise LoadError(f"{self.setup.system} does not start; see {self.data.parent}/*.log")
            time.sleep(0.1)

    def usage(self) -> Usage:
        usage = Usage(time.monotonic())
        for pid in self.pids():
            fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
            usage.seconds += (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
            usage.bytes += int(fields[21]) * os.sysconf("SC_PAGE_SIZE")
        return usage

    def stop(self) -> None:
        """Stops all nodes gracefully."""
        for process in self.processes:
            process.terminate()
        for process in self.processes:
            process.wait(STOP_SECONDS_MAX)

    def kill(self) -> None:
        for pid in self.pids() if self.setup.system == RABBITMQ else []:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        for process in self.processes:
            process.kill()
            process.wait()
        # RabbitMQ's virtual machine is no child of ours, and has its port until it has ended.
        until = time.monotonic() + STOP_SECONDS_MAX
        while any(map(listens, self.hosts())):
            if time.monotonic() > until:
                raise LoadError(f"{self.setup.system} does not end")
            time.sleep(0.1)


def listens(host: str) -> bool:
    """True unless the port for MQTT refuses connections."""
    with socket.socket() as probe:
        probe.settimeout(10)
        return probe.connect_ex((host, 1883)) != errno.ECONNREFUSED


def takes_clients(host: str) -> bool:
    """True if a CONNECT is accepted. RabbitMQ opens its port before that."""
    try:
        with socket.create_connection((host, 1883), timeout=10) as probe:
            probe.sendall(b"\x10\x11\0\x04MQTT\x04\x02\0\0\0\x05probe")
            return probe.recv(4) == b"\x20\x02\0\0"
    except OSError:
        return False


def is_ready(host: str) -> bool:
    """True if a node of Millrace serves, and its cluster has the node's feature level."""
    connection = HTTPConnection(host, 7072, timeout=10)
    try:
        connection.request("GET", "/metrics")
        lines = connection.getresponse().read().decode().splitlines()
    except OSError, HTTPException:
        return False
    finally:
        connection.close()
    values = dict(line.rsplit(" ", 1) for line in lines if line.startswith("millrace_"))
    level = values.get("millrace_cluster_feature_level", "unknown")
    is_serving = values.get("millrace_node_serving") == "1.0"
    return is_serving and level == values.get("millrace_node_feature_level")


@contextmanager
def started(setup: Setup, programs: Programs, data: Path) -> Iterator[Brokers]:
    """Runs a system with empty data until the end of the block."""
    shutil.rmtree(data, ignore_errors=True)
    brokers = Brokers(setup, programs, data)
    try:
        brokers.launch()
        if setup.system == MILLRACE:
            brokers.wait_until(is_ready)
        brokers.wait_until(takes_clients)
        if setup.nodes > 1:
            # Replicas are added and leaders move in the first seconds.
            time.sleep(5)
        yield brokers
    finally:
        brokers.kill()
        shutil.rmtree(data, ignore_errors=True)
