"""Fills the table for one peer's columns, on the peer and on Millrace. `run` starts this."""

import argparse
import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from collections.abc import Callable
from fnmatch import fnmatchcase
from functools import partial
from pathlib import Path

from clients import AMQP, COLUMNS, HOST, MQTT, PUPPET, SQS, Queue
from rows import ROWS, Cell

HERE = Path(__file__).resolve().parent
PORTS = {"artemis": AMQP, "rabbitmq": AMQP, "elasticmq": SQS, "mosquitto": MQTT}
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
JMS = [*JAVA, "-cp", "artemis/classes:artemis/jars/*"]
START_SECONDS = CELLS_SECONDS = 180

Table = dict[str, str]


def command(system: str, data: Path) -> list[str]:
    """Each broker has its defaults, but listens on loopback and keeps its messages on disk."""
    if system == "artemis":
        return [*JMS, "Artemis", str(AMQP), str(data)]
    if system == "rabbitmq":
        (data / "plugins").write_text("[].")
        (data / "rabbitmq.conf").write_text(f"listeners.tcp.1 = {HOST}:{AMQP}\n")
        paths = {"MNESIA_BASE": "data", "LOG_BASE": "logs", "CONFIG_FILE": "rabbitmq.conf"}
        settings = [f"RABBITMQ_{name}={data / it}" for name, it in paths.items()]
        settings += [f"RABBITMQ_ENABLED_PLUGINS_FILE={data}/plugins", f"HOME={data}"]
        settings += [f"PATH={Path.cwd()}/rabbitmq/prefix/bin:{os.environ['PATH']}"]
        # Idle schedulers of Erlang would spin.
        settings += ["RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS=+sbwt none +sbwtdcpu none +sbwtdio none"]
        return ["env", *settings, "RABBITMQ_NODENAME=rabbit@localhost", "rabbitmq-server"]
    if system == "elasticmq":
        settings = [f"rest-sqs.bind-hostname={HOST}", f"node-address.host={HOST}"]
        settings += ["rest-stats.enabled=false", "messages-storage.enabled=true"]
        settings += [f"messages-storage.uri=jdbc:h2:{data}/messages"]
        main = ["-cp", "elasticmq/jars/*", "org.elasticmq.server.Main"]
        return [*JAVA, *(f"-D{it}" for it in settings), *main]
    if system == "mosquitto":
        settings = [f"listener {MQTT} {HOST}", "allow_anonymous true", "user root"]
        settings += ["persistence true", f"persistence_location {data}/", "autosave_interval 1"]
        (data / "mosquitto.conf").write_text("\n".join([*settings, ""]))
        return ["mosquitto/prefix/sbin/mosquitto", "-c", str(data / "mosquitto.conf")]
    ports = {"amqp-": AMQP, "mqtt-": MQTT, "sqs-": SQS, "": 7070, "control-": 0, "metrics-": 7072}
    options = [f"--{kind}listen={HOST}:{port}" for kind, port in ports.items()]
    options += [f"--data-dir={data}/data", f"--topology={HERE}/topology.yaml", "--shards=2"]
    return [os.environ["MILLRACE_BIN"], "serve", *options, "--client-objects=1000"]


class Server:
    """A process with its children, which serves when the constructor returns."""

    def __init__(self, name: str, words: list[str], port: int) -> None:
        self.name, self.words, self.port = name, words, port
        self.start()

    def start(self) -> None:
        with Path(f"{self.name}.log").open("ab") as log:
            self.process = subprocess.Popen(self.words, stdout=log, stderr=log, process_group=0)
        end = time.monotonic() + START_SECONDS
        while not self.listens():
            assert self.process.poll() is None, f"{self.name} has ended; see its log"
            assert time.monotonic() < end, f"{self.name} does not listen; see its log"
            time.sleep(0.2)
        # Brokers listen a moment before they have recovered everything.
        time.sleep(3)

    def listens(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((HOST, self.port)) == 0

    def kill(self) -> None:
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
        while self.listens():
            time.sleep(0.1)

    def restart(self) -> None:
        # Peers write acknowledgements to disk with a delay.
        time.sleep(3)
        self.kill()
        self.start()


def side_by_side(cells: dict[str, Callable[[], str]]) -> Table:
    table = dict.fromkeys(cells, "FAILED: no end")

    def fill(name: str) -> None:
        try:
            table[name] = cells[name]()
        except Exception as error:
            traceback.print_exc()
            table[name] = f"FAILED: {error!r}"
        with Path("cells.log").open("a") as log:
            print(time.strftime("%T"), name, table[name], file=log)

    threads = [threading.Thread(target=fill, args=[it], daemon=True) for it in cells]
    end = time.monotonic() + CELLS_SECONDS
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(max(0, end - time.monotonic()))
    return dict(table)


def observe(system: str, peer: str, rows: list[str]) -> Table:
    columns = {name: it for name, it in COLUMNS.items() if it.peer == peer}
    table: Table = {}
    with tempfile.TemporaryDirectory(dir=Path.cwd(), ignore_cleanup_errors=True) as data:
        server = Server(system, command(system, Path(data)), PORTS[peer])
        barrier = threading.Barrier(len(columns), server.restart, CELLS_SECONDS)
        # The row that kills the broker runs alone.
        for part in [it for it in rows if it != "lost-broker"], {"lost-broker"} & set(rows):
            table |= side_by_side(
                {
                    f"{name} {row}": partial(
                        ROWS[row], Cell(client, Queue(f"{row}-{name}"), barrier.wait)
                    )
                    for name, client in columns.items()
                    for row in part
                }
            )
        server.kill()
    return table


def known_differences() -> dict[str, tuple[str, bool]]:
    """By cell: a pattern for what Millrace shows, and whether the peer may show the same."""
    known, is_sometimes = {}, False
    for line in (HERE / "differences.txt").read_text().splitlines():
        if line.startswith("  "):
            cell, pattern = line.strip().split(": ", 1)
            known[cell] = (pattern.replace("*", "[*]").replace("...", "*"), is_sometimes)
        else:
            is_sometimes = line.startswith("Sometimes")
    return known


def is_expected(cell: str, theirs: str, ours: str) -> bool:
    if "FAILED" in theirs + ours:
        return False
    if cell not in (known := known_differences()):
        return ours == theirs
    pattern, is_sometimes = known[cell]
    return is_sometimes if ours == theirs else fnmatchcase(ours, pattern)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("peer", choices=PORTS)
    parser.add_argument("--row", action="append", choices=ROWS, help="default: all")
    parser.add_argument("--reuse", action="store_true", help="what the peer has shown before")
    parser.add_argument("--peer-only", action="store_true", help="for a later --reuse")
    options = parser.parse_args()
    peer, rows, kept = options.peer, options.row or list(ROWS), Path(f"{options.peer}.json")
    if peer == "artemis":
        Server("puppet", [*JMS, "Puppet", str(PUPPET)], PUPPET)
    theirs = json.loads(kept.read_text()) if kept.exists() else {}
    if not options.reuse:
        theirs |= observe(peer, peer, rows)
        kept.write_text(json.dumps(theirs, indent=1))
    ours = {} if options.peer_only else observe("millrace", peer, rows)
    wrong = [cell for cell in ours if not is_expected(cell, theirs[cell], ours[cell])]
    for cell, seen in sorted(ours.items()):
        verdict = "WRONG" if cell in wrong else "same" if seen == theirs[cell] else "known"
        print(f"{verdict:5} {cell:21} {seen}" + f"   {peer}: {theirs[cell]}" * (verdict != "same"))
    print(f"cases: {len(ours) - len(wrong)} passed, {len(wrong)} failed, 0 skipped")
    return bool(wrong)


if __name__ == "__main__":
    sys.exit(main())
