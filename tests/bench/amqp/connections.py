"""What connections of AMQP 0-9-1 cost a broker on this machine: Millrace or RabbitMQ.

idle   opens --count connections at once, each with one consumer. Reports the brokers' memory and
       processor time for each, then drops them all and lets them return at once. A --bystander in
       another process sends itself messages through an exchange, and reports the slowest one.
calls  makes calls that each declare, consume and delete a new exclusive reply queue. Its clients
       can be slower than the broker, so compare the processor time of a call, too.

Connections go to the ports in turn. Restart the brokers before `idle`: freed memory hides growth.
"""

import argparse
import asyncio
import multiprocessing
import os
import resource
import socket
import struct
import time
from pathlib import Path
from typing import Self

NO_TABLE = bytes(4)
HEARTBEAT = b"\x08\0\0\0\0\0\0\xce"
DURABLE, EXCLUSIVE = 2, 4
LIMIT_SECONDS = 600
FANOUT, DIRECT = b"amq.fanout", b"amq.direct"
# The bystander has a queue in each of four shards, and pauses this long after each message.
BYSTANDER_QUEUES, BYSTANDER_PAUSE_SECONDS = 4, 0.05


def short(text: bytes) -> bytes:
    return bytes([len(text)]) + text


def long(text: bytes) -> bytes:
    return struct.pack(">I", len(text)) + text


def frame(kind: int, channel: int, payload: bytes) -> bytes:
    return struct.pack(">BH", kind, channel) + long(payload) + b"\xce"


def method(group: int, number: int, *fields: bytes) -> bytes:
    return frame(1, int(group != 10), struct.pack(">HH", group, number) + b"".join(fields))


class Client:
    """A connection with one channel."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    @classmethod
    async def connect(cls, options: argparse.Namespace, number: int) -> Self:
        port = options.port[number % len(options.port)]
        # One source address has fewer than 30 000 ports.
        source = (f"127.0.0.{1 + number // 20_000}", 0) if number >= 20_000 else None
        self = cls(*await asyncio.open_connection("127.0.0.1", port, local_addr=source))
        self.writer.write(b"AMQP\0\0\x09\x01")
        await self.expect(10, 10)
        login = long(b"\0" + options.login.encode().replace(b":", b"\0", 1))
        self.writer.write(method(10, 11, NO_TABLE, short(b"PLAIN"), login, short(b"en_US")))
        self.writer.write(method(10, 31, await self.expect(10, 30)))
        await self.call(10, 40, short(b"/"), b"\0\0")
        await self.call(20, 10, b"\0")
        return self

    async def frame(self) -> bytes:
        while True:
            kind, _, length = struct.unpack(">BHI", await self.reader.readexactly(7))
            payload = (await self.reader.readexactly(length + 1))[:-1]
            if kind != HEARTBEAT[0]:
                return payload
            self.writer.write(HEARTBEAT)

    async def expect(self, group: int, number: int) -> bytes:
        payload = await self.frame()
        if payload[:4] != struct.pack(">HH", group, number):
            raise ConnectionError(f"want method {group}.{number}, got {payload!r}")
        return payload[4:]

    async def call(self, group: int, number: int, *fields: bytes) -> bytes:
        self.writer.write(method(group, number, *fields))
        return await self.expect(group, number + 1)

    async def consume(self, name: bytes, exchange: bytes = b"") -> bytes:
        """Declares a queue and consumes it without acks. An empty name makes an exclusive one."""
        flags = bytes([DURABLE if name else EXCLUSIVE])
        reply = await self.call(50, 10, b"\0\0", short(name), flags, NO_TABLE)
        name = reply[1 : 1 + reply[0]]
        if exchange:
            binding = short(name) + short(exchange) + short(name)
            await self.call(50, 20, b"\0\0", binding, b"\0", NO_TABLE)
        await self.call(60, 20, b"\0\0", short(name), short(name), b"\x02", NO_TABLE)
        return name

    def publish(self, key: bytes, body: bytes, exchange: bytes = b"") -> None:
        header = frame(2, 1, struct.pack(">HHQH", 60, 0, len(body), 0))
        publish = method(60, 40, b"\0\0", short(exchange), short(key), b"\0")
        self.writer.write(publish + header + frame(3, 1, body))

    async def delivery(self) -> bytes:
        await self.expect(60, 60)
        await self.frame()
        return await self.frame()

    def drop(self) -> None:
        """Resets the connection, so that its port is free at once."""
        linger = struct.pack("ii", 1, 0)
        self.writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
        self.writer.transport.abort()


class Bystander:
    """A client at the first port that is at work all the time, in a process of its own."""

    def __init__(self, options: argparse.Namespace) -> None:
        self.slowest = multiprocessing.Value("d", 0.0)
        self.process = multiprocessing.get_context("fork").Process(
            target=lambda: asyncio.run(self.work(options)), daemon=True
        )
        self.process.start()

    async def work(self, options: argparse.Namespace) -> None:
        client = await Client.connect(options, 0)
        names = [f"bystander.{number}".encode() for number in range(BYSTANDER_QUEUES)]
        for name in names:
            await client.consume(name, DIRECT)
        while True:
            for name in names:
                began = time.monotonic()
                client.publish(name, b"work", DIRECT)
                await client.delivery()
                self.slowest.value = max(self.slowest.value, time.monotonic() - began)
                await asyncio.sleep(BYSTANDER_PAUSE_SECONDS)

    def take_slowest(self) -> float:
        """The seconds of the slowest message since the last call."""
        if not self.process.is_alive():
            raise ConnectionError("the bystander has failed")
        slowest, self.slowest.value = self.slowest.value, 0.0
        return float(slowest)


class Usage:
    """Memory and processor time of the brokers at one moment."""

    def __init__(self, pids: list[int]) -> None:
        self.at, self.bytes, self.seconds = time.monotonic(), 0, 0.0
        for pid in pids:
            fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
            self.seconds += (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
            self.bytes += int(fields[21]) * os.sysconf("SC_PAGE_SIZE")


async def storm(options: argparse.Namespace, what: str) -> list[tuple[Client, asyncio.Task[bytes]]]:
    """Opens all connections at once. A client that fails tries again, as libraries do."""
    failures: list[str] = []

    async def arrive(number: int) -> tuple[Client, asyncio.Task[bytes]]:
        name = f"idle.{number % options.queues}".encode() if options.queues else b""
        while True:
            try:
                client = await Client.connect(options, number)
                await client.consume(name, FANOUT if options.bound else b"")
                return client, asyncio.create_task(client.frame())
            except (OSError, asyncio.IncompleteReadError) as error:
                failures.append(repr(error))
                if len(failures) > 10 * options.count:
                    raise
                await asyncio.sleep(1)

    before = Usage(options.pid)
    clients = await asyncio.gather(*map(arrive, range(options.count)))
    after = Usage(options.pid)
    each = (after.seconds - before.seconds) / options.count
    print(f"{what}: {after.at - before.at:.1f} s, {each * 1e6:.0f} µs of processor for each")
    if failures:
        print(f"  {len(failures)} attempts have failed, the first with {failures[0]}")
    return clients


async def idle(options: argparse.Namespace, bystander: Bystander | None) -> None:
    def report_bystander(when: str) -> None:
        if bystander:
            print(f"  the bystander's slowest message {when}: {bystander.take_slowest():.2f} s")

    async def rest() -> tuple[Usage, float]:
        first = Usage(options.pid)
        await asyncio.sleep(options.seconds)
        last = Usage(options.pid)
        return last, (last.seconds - first.seconds) / (last.at - first.at)

    empty, load_empty = await rest()
    report_bystander("before")
    clients = await storm(options, f"{options.count} connections arrive")
    full, load_full = await rest()
    report_bystander("since then")
    if lost := sum(reading.done() for _, reading in clients):
        raise ConnectionError(f"the broker has ended {lost} idle connections or their consumers")
    print(f"memory of each: {(full.bytes - empty.bytes) / options.count / 1024:.1f} KiB")
    print(f"idle: {(load_full - load_empty) / options.count * 1e6:.1f} µs a second for each")
    for client, reading in clients:
        reading.cancel()
        client.drop()
    await asyncio.sleep(0)
    clients = await storm(options, "all are dropped and return")
    if options.bound and not options.queues:
        began = time.monotonic()
        clients[0][0].publish(b"", b"to all", FANOUT)
        await asyncio.gather(*(reading for _, reading in clients))
        print(f"one message reaches all in {time.monotonic() - began:.2f} s")
    report_bystander("since the drop")
    for client, reading in clients:
        reading.cancel()
        client.drop()


async def calls(options: argparse.Namespace) -> None:
    async def serve(number: int) -> None:
        server = await Client.connect(options, number + 1)
        requests.append(await server.consume(b""))
        while True:
            server.publish(await server.delivery(), b"reply")

    async def ask(client: Client, server: bytes) -> int:
        count = 0
        while time.monotonic() < before.at + options.seconds:
            queue = await client.consume(b"")
            client.publish(server, queue)
            await client.delivery()
            await client.call(60, 30, short(queue), b"\0")
            await client.call(50, 40, b"\0\0", short(queue), b"\0")
            count += 1
        return count

    requests: list[bytes] = []
    clients = [await Client.connect(options, number) for number in range(options.callers)]
    async with asyncio.TaskGroup() as group:
        servers = [group.create_task(serve(number)) for number in range(options.callers)]
        while len(requests) < options.callers:
            await asyncio.sleep(0.01)
        before = Usage(options.pid)
        count = sum(await asyncio.gather(*map(ask, clients, requests, strict=True)))
        after = Usage(options.pid)
        for server in servers:
            server.cancel()
    rate, each = count / (after.at - before.at), (after.seconds - before.seconds) / count
    print(f"{rate:.0f} calls a second, {each * 1e6:.0f} µs of processor for each")


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("scenario", choices=["idle", "calls"])
    parser.add_argument("--port", type=int, nargs="+", required=True, help="on 127.0.0.1")
    parser.add_argument("--pid", type=int, nargs="+", required=True, help="of each broker")
    parser.add_argument("--login", default="guest:guest", help="NAME:PASSWORD")
    parser.add_argument("--seconds", type=float, default=30, help="of each measurement")
    parser.add_argument("--count", type=int, default=1500, help="idle: connections")
    parser.add_argument("--queues", type=int, default=0, help="idle: shared ones; 0: exclusive")
    parser.add_argument("--bound", action="store_true", help="idle: queues bind amq.fanout")
    parser.add_argument("--bystander", action="store_true", help="idle: see above")
    parser.add_argument("--callers", type=int, default=16, help="calls: at the same time")
    options = parser.parse_args()
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    bystander = Bystander(options) if options.bystander else None
    scenario = idle(options, bystander) if options.scenario == "idle" else calls(options)
    asyncio.run(asyncio.wait_for(scenario, LIMIT_SECONDS + 2 * options.seconds))


if __name__ == "__main__":
    main()
