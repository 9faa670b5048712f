"""Events in which the estate goes to a second region and back. Both are clusters of three that
enforce permissions, and their links use TLS."""

import socket
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

import pika
from brokers import HOST, Cluster, failure, until
from confluent_kafka import Consumer, Producer
from estate_clients import Clients, password
from estate_events import catch_up, empty_outboxes, event, force
from estate_fixture import Estate
from estate_kinds import WAITING

PATTERNS = "--topics default/* --queues default/* --topics travel/* --queues travel/*"


def regions(estate: Estate, seconds: int) -> tuple[Cluster, Cluster]:
    """The source with the estate, and a standby whose link has followed it from the start."""
    logins, key = estate.folder / "logins", estate.folder / "tls.key"
    for name in ["east", "west"]:
        (logins / name).mkdir(parents=True)
        (logins / name / "username").write_text("team")
        (logins / name / "password").write_text(password("team"))
    certificate = logins / "east/ca.crt"
    request = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=millrace"
    request += f" -addext subjectAltName=IP:{HOST} -addext basicConstraints=CA:FALSE"
    files = ["-keyout", str(key), "-out", str(certificate)]
    subprocess.run([*request.split(), *files], check=True, capture_output=True)
    (logins / "west/ca.crt").write_bytes(certificate.read_bytes())
    options = [f"--tls-certificate={certificate}", f"--tls-key={key}", "--grpc-tls=optional"]
    options += [f"--link-credentials={logins}"]
    estate.set_access("Enforce")
    east, west = estate.cluster(3, *options), estate.cluster(3, *options)
    east.start()
    west.start()
    link(west, "east", east)
    estate.make(east, seconds)
    return east, west


def link(standby: Cluster, name: str, source: Cluster) -> None:
    url = f"https://{source.first.address('grpc')}"
    standby.first.run(f"link create {name} --source {url} {PATTERNS}")


def promote(standby: Cluster, name: str) -> None:
    dry_run = f"link promote {name} --dry-run"
    until("a dry run passes", lambda: not failure(standby.first.run, dry_run))
    standby.first.run(f"link promote {name} --wait 170s")


class Name:
    """Stands for a DNS name: its port leads to the one in `target`."""

    def __init__(self, target: int) -> None:
        self.target, self.server = target, socket.create_server((HOST, 0))
        self.address = f"{HOST}:{self.server.getsockname()[1]}"
        threading.Thread(target=self.serve, daemon=True).start()

    def serve(self) -> None:
        while True:
            near, _ = self.server.accept()
            with suppress(OSError):
                far = socket.create_connection((HOST, self.target))
                for ends in [(near, far), (far, near)]:
                    threading.Thread(target=relay, args=ends, daemon=True).start()


def relay(source: socket.socket, sink: socket.socket) -> None:
    with suppress(OSError):
        while piece := source.recv(1 << 16):
            sink.sendall(piece)
    with suppress(OSError):
        sink.shutdown(socket.SHUT_RDWR)


class Travellers:
    """Clients that are never started again. Kafka's have a name, and the others both addresses."""

    def __init__(self, sides: list[Clients]) -> None:
        self.sides, self.stop = sides, threading.Event()
        self.confirmed: dict[str, list[str]] = {"amqp": [], "kafka": []}
        self.received: dict[str, list[str]] = {"amqp": [], "kafka": []}
        self.bootstrap = Name(sides[0].node.port["kafka"])
        self.device_at: Clients | None = None

    @contextmanager
    def working(self) -> Iterator[None]:
        self.sides[0].run("declare queue/travel/jobs topic/travel/events topic/stays/events")
        works = [self.worker, self.producer, self.member, self.device]
        threads = [threading.Thread(target=it, daemon=True) for it in works]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            self.stop.set()
            for thread in threads:
                thread.join(30)

    def worker(self) -> None:
        """Pika tries the addresses in their order, as Celery and Spring do."""
        login = pika.PlainCredentials("team", password("team"))
        ports = [side.node.port["amqp"] for side in self.sides]
        addresses = [pika.ConnectionParameters(HOST, it, "travel", login) for it in ports]

        def work(channel: Any, method: Any, _: object, body: bytes) -> None:
            self.received["amqp"].append(body.decode())
            channel.basic_ack(method.delivery_tag)

        while not self.stop.wait(0.5):
            with suppress(pika.exceptions.AMQPError), pika.BlockingConnection(addresses) as it:
                consuming, publishing = it.channel(), it.channel()
                consuming.basic_consume("jobs", work)
                publishing.confirm_delivery()
                while not self.stop.is_set():
                    publishing.basic_publish("", "jobs", body := str(time.time_ns()))
                    self.confirmed["amqp"].append(body)
                    it.sleep(0.5)

    def kafka(self, **more: str) -> dict[str, Any]:
        settings = {name.replace("_", "."): value for name, value in more.items()}
        return self.sides[0].kafka(settings) | {"bootstrap.servers": self.bootstrap.address}

    def producer(self) -> None:
        def confirm(body: str, error: object, _: object) -> None:
            if not error:
                self.confirmed["kafka"].append(body)

        producer = Producer(self.kafka())
        while not self.stop.wait(0.5):
            body = str(time.time_ns())
            producer.produce("travel/events", body, on_delivery=partial(confirm, body))
            producer.poll(0)
        producer.purge()

    def member(self) -> None:
        consumer = Consumer(self.kafka(group_id="travellers", auto_offset_reset="earliest"))
        consumer.subscribe(["travel/events"])
        while not self.stop.is_set():
            if (record := consumer.poll(0.2)) is not None and not record.error():
                self.received["kafka"].append((record.value() or b"").decode())
        consumer.close()

    def device(self) -> None:
        """Paho's client for Python has one address, so the device tries both itself."""
        while not self.stop.wait(0.5):
            for side in self.sides:
                with suppress(Exception), side.device() as device:
                    self.device_at = side
                    # After a DISCONNECT of the broker, `is_connected` stays true.
                    while device.codes.empty() and not self.stop.wait(0.2):
                        pass
                    break

    @contextmanager
    def starting_late(self, protocol: str) -> Iterator[None]:
        """A consumer starts while the name still leads to the old side."""
        errors: list[object] = []
        settings = self.kafka(
            group_id=f"late-{protocol}", group_protocol=protocol, auto_offset_reset="earliest"
        )
        consumer = Consumer(settings | {"error_cb": errors.append})
        consumer.subscribe(["travel/events"])

        def has_record() -> bool:
            record = consumer.poll(0.2)
            assert record is None or not record.error(), record.error()
            return record is not None

        # librdkafka 2.17 often reports no error while it is refused.
        end = time.monotonic() + 5
        while not errors and time.monotonic() < end:
            assert not has_record(), "the old side serves the consumer"
        yield
        until(f"a late consumer with the protocol {protocol} reads", has_record)
        consumer.close()

    def arrive(self, side: Clients) -> None:
        """Waits until all work at this side, and have every message that was confirmed."""
        since, self.bootstrap.target = str(time.time_ns()), side.node.port["kafka"]
        for name, received in self.received.items():
            until(f"clients of {name} go on", partial(has_later, received, since))
            confirmed = set(self.confirmed[name])
            until(f"clients of {name} have all", partial(confirmed.issubset, received))
            repeated = [body for body, count in Counter(received).items() if count > 1]
            assert not repeated, f"clients of {name} get {repeated} twice"
        until("the device is connected", lambda: self.device_at is side)


def has_later(bodies: list[str], since: str) -> bool:
    return any(body > since for body in bodies)


@event
def failback(estate: Estate) -> None:
    """Two planned promotions, while clients work."""
    east, west = regions(estate, 150)
    empty_outboxes(estate)
    sides = [Clients(it.first, estate.folder) for it in (east, west)]
    travellers = Travellers(sides)
    with travellers.working():
        travellers.arrive(sides[0])
        # A worker that has found the standby would wait there for good.
        with suppress(pika.exceptions.AMQPConnectionError), sides[1].channel():
            raise AssertionError("the standby admits a client of AMQP")
        promote(west, "east")
        with travellers.starting_late("classic"), travellers.starting_late("consumer"):
            travellers.arrive(sides[1])
        link(east, "west", west)
        promote(east, "west")
        travellers.arrive(sides[0])
    west.kill()
    estate.read()


@event
def disaster(estate: Estate) -> None:
    """The source is lost, returns as a standby, and takes over again as planned."""
    east, west = regions(estate, 45)
    force(estate, east, west)
    # Letters that wait for a full queue would refuse the way back.
    outbox, there = estate.row("outbox"), Clients(west.first, estate.folder)

    def is_emptied() -> bool:
        outbox.taken += outbox.kind.take(there)
        return len(outbox.taken) >= len(WAITING)

    until("the copied outbox is empty", is_emptied)
    east.start()
    link(east, "west", west)
    until("the old side has diverged", lambda: "Diverged" in east.first.run("link show west"))
    east.first.run("link discard west --save", str(estate.folder / "saved"))
    # The originals of the copied letters have waited for a queue that is discarded now.
    outbox.count({"target_deleted": 1}, len(WAITING) - 1)
    catch_up(east, "west")
    promote(east, "west")
    west.kill()
    estate.move_to(east)
    estate.read()
