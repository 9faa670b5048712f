#!/usr/bin/env python3
"""The broker's processor time for a message on AMQP 1.0 and on 0-9-1, without a client library.

Both get the same durable message of 1 KiB, in the frames that Qpid JMS and RabbitMQ's Java client
send. Each burst is published in one write, confirmed, received, and acknowledged one by one.
Data goes to TMPDIR, which has to be on a disk.
"""

import argparse
import socket
import statistics
import struct
import subprocess
import tempfile
import time
from pathlib import Path

BODY = bytes(1024)
ID = b"ID:6f1d2c9e-8a47-4b0e-9c35-d1e07a52b8f4:1:1:1-1"
CONTENT_TYPE = b"application/octet-stream"
SENT_AT = 1_800_000_000
PREFETCH = 1000
NULL, TRUE, FALSE = b"\x40", b"\x41", b"\x42"


class Connection:
    """Reads whole frames. Their size is at `size_at`, and leaves out `overhead` bytes."""

    def __init__(self, port: int, size_at: int, overhead: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=60)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.send = self.socket.sendall
        self.read = self.socket.makefile("rb", 1 << 18).read
        self.size_at, self.overhead = size_at, overhead

    def frame(self) -> bytes:
        head = self.read(8)
        (size,) = struct.unpack_from(">I", head, self.size_at)
        return head + self.read(size + self.overhead - 8)


def short(data: bytes) -> bytes:
    return bytes([len(data)]) + data


def long(data: bytes) -> bytes:
    return struct.pack(">I", len(data)) + data


def uint(number: int) -> bytes:
    return struct.pack(">BI", 0x70, number)


def described(descriptor: int, *items: bytes, code: int = 0xC0) -> bytes:
    return bytes([0, 0x53, descriptor, code]) + short(bytes([len(items)]) + b"".join(items))


def performative(descriptor: int, *fields: bytes, payload: bytes = b"") -> bytes:
    body = described(descriptor, *fields) + payload
    return struct.pack(">IBBH", len(body) + 8, 2, 0, 0) + body


class Amqp10:
    OPEN, BEGIN, ATTACH, FLOW, TRANSFER, DISPOSITION, DETACH = range(0x10, 0x17)

    def __init__(self, port: int, queue: bytes) -> None:
        address, capability = b"\xa1" + short(queue), b"\xa3" + short(b"queue")
        source = described(0x28, address, *[NULL] * 9, capability)
        target = described(0x29, address, *[NULL] * 5, capability)
        self.consumer = self.attach(port, TRUE, source, described(0x29))
        self.producer = self.attach(port, FALSE, described(0x28), target)
        self.sent = 0
        self.give_credit()
        kind = (b"\xa3" + short(b"x-opt-jms-msg-type"), b"\x51\x03")
        destination = (b"\xa3" + short(b"x-opt-jms-dest"), b"\x51\x00")
        properties = [b"\xa1" + short(ID), NULL, address, NULL, NULL, NULL]
        properties += [b"\xa3" + short(CONTENT_TYPE), NULL, NULL]
        self.message = (
            described(0x70, TRUE)
            + described(0x72, *destination, *kind, code=0xC1)
            + described(0x73, *properties, struct.pack(">Bq", 0x83, SENT_AT * 1000))
            + described(0x74, b"\xa1" + short(b"shop"), b"\x55\x00", code=0xC1)
            + b"\0\x53\x75\xb0"
            + long(BODY)
        )

    def attach(self, port: int, role: bytes, source: bytes, target: bytes) -> Connection:
        link, name, window = Connection(port, 0, 0), b"\xa1" + short(b"frames"), uint(1 << 30)
        link.send(b"AMQP\0\1\0\0" + performative(self.OPEN, name))
        link.read(8)
        link.send(performative(self.BEGIN, NULL, uint(0), window, window))
        fields = (name, uint(0), role, b"\x50\0", b"\x50\0", source, target, NULL, NULL, uint(0))
        link.send(performative(self.ATTACH, *fields))
        self.expect(link, self.ATTACH)
        return link

    def expect(self, link: Connection, descriptor: int) -> bytes:
        while (frame := link.frame())[10:11] != bytes([descriptor]):
            assert frame[10:11] < bytes([self.DETACH]), frame
        return frame

    def give_credit(self) -> None:
        count, window = uint(self.sent), uint(1 << 30)
        fields = (count, window, uint(0), window, uint(0), count, uint(PREFETCH))
        self.consumer.send(performative(self.FLOW, *fields))
        self.credit_at = self.sent

    def burst(self, count: int) -> None:
        ids = [uint(it) for it in range(self.sent, self.sent + count)]
        self.sent += count
        transfers = ((b"\x43", it, b"\xa0" + short(it[1:]), b"\x43", FALSE) for it in ids)
        self.producer.send(
            b"".join(performative(self.TRANSFER, *it, payload=self.message) for it in transfers)
        )
        for _ in ids:
            self.expect(self.consumer, self.TRANSFER)
        while count > 0:
            count -= self.accepted(self.expect(self.producer, self.DISPOSITION))
        accepts = (performative(self.DISPOSITION, TRUE, it, it, TRUE, b"\0S$E") for it in ids)
        self.consumer.send(b"".join(accepts))
        if self.sent - self.credit_at >= PREFETCH * 0.3:
            self.give_credit()

    @staticmethod
    def accepted(frame: bytes) -> int:
        """The number of messages in a disposition."""
        assert b"\0S$E" in frame, frame
        at, ids = 15, []
        while frame[at] != TRUE[0]:
            width = {0x70: 4, 0x52: 1}.get(frame[at], 0)
            if frame[at] != NULL[0]:
                ids.append(int.from_bytes(frame[at + 1 : at + 1 + width], "big"))
            at += 1 + width
        return ids[-1] - ids[0] + 1


def frame(kind: int, body: bytes, channel: int = 1) -> bytes:
    return struct.pack(">BH", kind, channel) + long(body) + b"\xce"


def method(group: int, number: int, arguments: bytes, channel: int = 1) -> bytes:
    return frame(1, struct.pack(">HH", group, number) + arguments, channel)


class Amqp091:
    def __init__(self, port: int, queue: bytes) -> None:
        self.consumer, self.producer = self.open(port), self.open(port)
        for call in (
            method(50, 10, b"\0\0" + short(queue) + b"\x02" + long(b"")),
            method(60, 10, struct.pack(">IHB", 0, PREFETCH, 0)),
            method(60, 20, b"\0\0" + short(queue) + short(b"frames") + b"\0" + long(b"")),
        ):
            self.consumer.send(call)
            self.consumer.frame()
        self.producer.send(method(85, 10, b"\0"))
        self.producer.frame()
        self.sent = 0
        header = struct.pack(">HHQH", 60, 0, len(BODY), 0xB0C0) + short(CONTENT_TYPE)
        header += long(short(b"shop") + b"l" + bytes(8)) + b"\x02" + short(ID)
        self.message = (
            method(60, 40, b"\0\0\0" + short(queue) + b"\0")
            + frame(2, header + struct.pack(">Q", SENT_AT))
            + frame(3, BODY)
        )

    @staticmethod
    def open(port: int) -> Connection:
        link = Connection(port, 3, 8)
        login = long(b"") + short(b"PLAIN") + long(b"\0guest\0guest") + short(b"en_US")
        tune = method(10, 31, struct.pack(">HIH", 1, 1 << 17, 0), 0)
        for call in (
            b"AMQP\0\0\x09\x01",
            method(10, 11, login, 0),
            tune + method(10, 40, short(b"/") + b"\0\0", 0),
            method(20, 10, b"\0"),
        ):
            link.send(call)
            link.frame()
        return link

    def burst(self, count: int) -> None:
        tags = range(self.sent + 1, self.sent + count + 1)
        self.sent += count
        self.producer.send(self.message * count)
        for _ in range(3 * count):
            self.consumer.frame()
        waiting = set(tags)
        while waiting:
            number, tag, multiple = struct.unpack_from(">HQB", self.producer.frame(), 9)
            assert number == 80, "a message was refused"
            waiting = {it for it in waiting if it > tag} if multiple else waiting - {tag}
        self.consumer.send(b"".join(method(60, 80, struct.pack(">QB", it, 0)) for it in tags))


def micros(pid: int) -> float:
    """The processor time of a process's threads."""
    threads = Path(f"/proc/{pid}/task").glob("*/schedstat")
    return sum(int(it.read_text().split()[0]) for it in threads) / 1000


def turn(client: Amqp10 | Amqp091, burst: int, seconds: float, pid: int) -> float:
    sent, used, end = client.sent, micros(pid), time.monotonic() + seconds
    while time.monotonic() < end:
        client.burst(burst)
    return (micros(pid) - used) / (client.sent - sent)


def start(binary: str, folder: str, port: int) -> subprocess.Popen[bytes]:
    ready = Path(folder, "ready")
    # The environment of the image.
    command = ["env", "MALLOC_MMAP_THRESHOLD_=131072", binary]
    command += ["serve", f"--data-dir={folder}/data", f"--ready-file={ready}"]
    command += [f"--{it}listen=127.0.0.1:0" for it in ("", "control-", "metrics-")]
    command += [f"--amqp-listen=127.0.0.1:{port}", "--client-objects=100"]
    broker = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    while not ready.exists():
        assert broker.poll() is None, "the broker has ended"
        time.sleep(0.1)
    return broker


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--seconds", type=float, default=1, help="of each turn")
    parser.add_argument("--turns", type=int, default=5)
    parser.add_argument("--bursts", type=int, nargs="+", default=[1, 10, 200], help="up to 700")
    asked = parser.parse_args()
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    with tempfile.TemporaryDirectory() as folder, start(asked.binary, folder, port) as broker:
        try:
            clients = (Amqp10(port, b"frames-1-0"), Amqp091(port, b"frames-0-9-1"))
            print("| burst | AMQP 1.0, µs each | 0-9-1, µs each | ratio |\n|--:|--:|--:|--:|")
            for burst in asked.bursts:
                turns = [
                    [turn(it, burst, asked.seconds, broker.pid) for it in clients]
                    for _ in range(asked.turns)
                ]
                new, old = (statistics.median(it) for it in zip(*turns, strict=True))
                print(f"| {burst} | {new:.1f} | {old:.1f} | {new / old:.2f} |", flush=True)
        finally:
            broker.kill()


if __name__ == "__main__":
    main()
