"""The driver of this client for the conformance suite.

Executes commands from stdin and reports events on stdout, as ../conformance/README.md describes.
"""

import asyncio
import contextlib
import json
import os
import signal
import sys
import threading
import time
from collections.abc import Awaitable, Callable
from typing import Any

from millrace_client import Client, Delivery, Event, MillraceError, Reject

SLOW_SECONDS = 8.0
LINGER_SECONDS = 1.0
LOOK_SECONDS = 0.1
BAD_ENDINGS = UNSENT, SWALLOW, ABORT = 9, 10, 11


def say(event: str, **fields: Any) -> None:
    """Reports an event. Must always be called on the same thread."""
    print(json.dumps({"event": event, **fields}), flush=True)


def payload(number: int, size: int) -> bytes:
    """Returns a payload of this size: the number and a space, repeated."""
    piece = f"{number} ".encode()
    return (piece * (size // len(piece) + 1))[:size]


def number_of(found: bytes) -> int | None:
    """Returns the message number in a payload; None if the payload is damaged."""
    digits = found.split(b" ")[0]
    if not digits.isdigit() or payload(int(digits), len(found)) != found:
        return None
    return int(digits)


def say_read(address: str, event: Event) -> None:
    """Reports a message of a topic."""
    number = number_of(event.payload)
    say("read", address=address, number=number, partition=event.partition, offset=event.offset)


class Driver:
    """Executes commands with one client."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.stop = asyncio.Event()
        self.released: set[int] = set()
        self.failed: set[int] = set()

    async def publish(self, address: str, numbers: list[int], bytes: int) -> None:
        """Publishes each message with a call of its own."""

        async def one(number: int) -> None:
            key = f"key-{number // 16 % 8}"
            try:
                receipt = await self.client.publish(address, payload(number, bytes), key=key)
            except MillraceError as error:
                say("refused", number=number, reason=error.reason, applied=error.applied)
            else:
                say("stored", number=number, offset=receipt.offset)

        await asyncio.gather(*map(one, numbers))

    async def send(self, address: str, numbers: list[int], bytes: int) -> None:
        """Publishes with the batching publisher."""
        async with self.client.publisher(address) as publisher:
            for number in numbers:
                await publisher.send(payload(number, bytes), key=f"key-{number // 16 % 8}")
                say("sent", number=number)
        say("flushed", address=address)

    async def request(self, address: str, numbers: list[int], bytes: int) -> None:
        """Publishes each message as a request, and waits for its answer."""

        async def one(number: int) -> None:
            question, key = payload(number, bytes), f"key-{number // 16 % 8}"
            try:
                answer = await self.client.request(address, question, key=key, timeout=30)
            except MillraceError as error:
                say("refused", number=number, reason=error.reason, applied=error.applied)
            else:
                if answer.payload == question:
                    say("answered", number=number)
                else:
                    say("failed", address=address, reason="another answer came")

        await asyncio.gather(*map(one, numbers))

    async def fork(self, address: str, numbers: list[int], bytes: int) -> None:
        """Publishes from a forked process, with the client that it inherits."""
        child = os.fork()
        if child == 0:
            asyncio.run(self.publish(address, numbers, bytes))
            os._exit(0)
        await asyncio.to_thread(os.waitpid, child, 0)

    async def end_badly(self, action: int, taken: Delivery | Event) -> None:
        """Ends a handler in a way that must count as a failure, though it raises no `Exception`."""
        if action == ABORT:
            sys.exit(1)
        commit = self.client.commit()
        commit = commit.advance(taken) if isinstance(taken, Event) else commit.accept(taken)
        if action == SWALLOW:
            with contextlib.suppress(MillraceError):
                await commit.publish("queue/default/missing", b"").send()

    async def work(self, address: str, concurrency: int, orderBy: Any = None) -> None:  # noqa: N803
        """Handles messages until the driver ends."""

        async def handler(delivery: Delivery) -> None:
            await self.handle(address, delivery)

        await self.client.work(
            address, handler, concurrency=concurrency, order_by=orderBy, until=self.stop
        )

    async def consume(self, address: str) -> None:
        """Takes messages without a handler until the driver ends."""
        async for delivery in self.client.consume(address):
            try:
                await self.handle(address, delivery)
                settled = None if delivery.is_settled else delivery.accept()
            except Reject as error:
                settled = delivery.reject(str(error))
            except RuntimeError as error:
                settled = delivery.retry(reason=str(error))
            try:
                if settled is not None:
                    await settled
            except MillraceError as error:
                if error.applied == "no":
                    say("lost", address=address, offset=delivery.offset)

    async def read(self, address: str) -> None:
        """Reads a topic until the driver ends."""
        async for event in self.client.read(address, start=0):
            say_read(address, event)

    async def readGroup(self, address: str, group: str, concurrency: int, attemptsMax: int) -> None:  # noqa: N802, N803
        """Reads a topic in a group until the driver ends."""

        async def handler(event: Event) -> None:
            number = number_of(event.payload) or 8
            if number % 16 == 2 and number not in self.failed:
                self.failed.add(number)
                raise RuntimeError("as its number says")
            if number % 16 in BAD_ENDINGS and number not in self.failed:
                self.failed.add(number)
                await self.end_badly(number % 16, event)
                return
            if number % 16 == 7:
                await asyncio.sleep(LINGER_SECONDS)
            say_read(address, event)

        try:
            await self.client.read_group(
                address,
                group,
                handler,
                concurrency=concurrency,
                attempts_max=attemptsMax,
                until=self.stop,
            )
        except MillraceError as error:
            if error.reason != "HANDLER_FAILED":
                raise
            say("gaveUp")

    async def relay(self, address: str, to: str, concurrency: int) -> None:
        """Moves each message of a queue or topic with a commit, until the driver ends."""

        async def handler(taken: Delivery | Event) -> None:
            commit = self.client.commit().publish(to, taken.payload, key=taken.key)
            await (
                commit.advance(taken) if isinstance(taken, Event) else commit.accept(taken)
            ).send()
            number = number_of(taken.payload) or 8
            if number % 16 == 7:
                await asyncio.sleep(2 * LINGER_SECONDS)
                await commit.send()
            if isinstance(taken, Event) or not taken.is_lost:
                say("committed", number=number)
            if isinstance(taken, Event) and number % 16 == 2:
                raise RuntimeError("as its number says")

        if address.startswith("topic/"):
            await self.client.read_group(
                address, "relays", handler, concurrency=concurrency, until=self.stop
            )
        else:
            await self.client.work(address, handler, concurrency=concurrency, until=self.stop)

    async def handle(self, address: str, delivery: Delivery) -> None:
        """Performs the action that the number of the message selects."""
        number, place = number_of(delivery.payload), {"address": address, "offset": delivery.offset}
        death = delivery.death
        letter = {"death": {"queue": death.queue, "offset": death.offset}} if death else {}
        say("handed", number=number, attempts=delivery.attempts, **place, **letter)
        action = 8 if number is None or death else number % 16
        if action == 0:
            say("settled", ending="reject", **place)
            raise Reject("as its number says")
        if action == 1 or (action == 2 and delivery.attempts == 0):
            say("settled", ending="retry", **place)
            raise RuntimeError("as its number says")
        if action in BAD_ENDINGS and delivery.attempts == 0:
            say("settled", ending="retry", **place)
            await self.end_badly(action, delivery)
            return
        if action == 3 and number not in self.released:
            self.released.add(number or 0)
            say("settled", ending="release", **place)
            delivery.release()
            return
        if action == 5:
            time.sleep(SLOW_SECONDS)  # noqa: ASYNC251 - it shall keep the event loop
        if action == 6:
            os.kill(os.getpid(), signal.SIGKILL)
        end = time.monotonic() + {4: SLOW_SECONDS, 7: LINGER_SECONDS}.get(action, 0)
        while time.monotonic() < end and not delivery.is_lost:  # noqa: ASYNC110 - it is no event
            await asyncio.sleep(LOOK_SECONDS)
        if delivery.is_lost:
            say("lost", **place)
            return
        if delivery.reply_to:
            await delivery.reply(delivery.payload)
        say("settled", ending="accept", **place)

    async def run(self, address: str, work: Callable[..., Awaitable[None]], command: Any) -> None:
        """Runs a command. If it fails, reports the error."""
        try:
            await work(address=address, **command)
        except MillraceError as error:
            say("failed", address=address, reason=str(error))


async def main() -> None:
    """Executes commands until stdin ends, or until SIGTERM."""
    loop = asyncio.get_running_loop()
    lines: asyncio.Queue[str] = asyncio.Queue()

    def listen() -> None:
        for line in sys.stdin:
            loop.call_soon_threadsafe(lines.put_nowait, line)
        loop.call_soon_threadsafe(lines.put_nowait, "")

    threading.Thread(target=listen, daemon=True).start()
    loop.add_signal_handler(signal.SIGTERM, lines.put_nowait, "")
    authorities = os.environ.get("MILLRACE_TLS_AUTHORITIES")
    certificate = os.environ.get("MILLRACE_CLIENT_CERTIFICATE")
    identity = (certificate, os.environ["MILLRACE_CLIENT_KEY"]) if certificate else None
    async with Client(tls_authorities=authorities, tls_identity=identity) as client:
        driver = Driver(client)
        ending: set[asyncio.Task[None]] = set()
        endless: set[asyncio.Task[None]] = set()
        while line := await lines.get():
            command = json.loads(line)
            name = command.pop("do")
            task = asyncio.create_task(
                driver.run(command.pop("address"), getattr(driver, name), command)
            )
            (endless if name in ("consume", "read") else ending).add(task)
        driver.stop.set()
        for task in endless:
            task.cancel()
        await asyncio.gather(*ending)
        await asyncio.gather(*endless, return_exceptions=True)
    say("stopped")


asyncio.run(main())
