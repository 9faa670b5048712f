"""Tests how workers end, with a fake queue."""

import asyncio
import signal
import threading
import time
from typing import Any

import pytest
from fake import FakeQueue

from millrace_client import Client, Delivery, sync
from millrace_client._delivery import ACCEPT, RELEASE, RETRY


def work(outcome: int, *, is_async: bool, timeout: float | None = None) -> None:
    """Runs a worker with a handler that stops it, and checks how its message was settled."""

    async def story() -> None:
        queue = FakeQueue()
        stop = asyncio.Event()

        def handler(_: Delivery) -> None:
            stop.set()
            assert outcome == ACCEPT

        async def hang(_: Delivery) -> None:
            stop.set()
            await asyncio.sleep(60)

        begun = time.monotonic()
        async with Client(queue.url) as client:
            chosen = hang if is_async else handler
            await client.work("queue/billing", chosen, until=stop, timeout=timeout)
        # What arrives after the end goes back. It would otherwise keep its lease for 20 seconds.
        assert time.monotonic() - begun < 8
        assert queue.settled == [(outcome, b"held"), (RELEASE, b"late")]
        queue.close()

    asyncio.run(story())


def test_an_ordinary_function_is_a_handler_too() -> None:
    work(ACCEPT, is_async=False)


def test_a_worker_ends_soon_after_a_failure() -> None:
    work(RETRY, is_async=False)


def test_a_handler_that_hangs_ends_with_its_time_limit() -> None:
    work(RETRY, is_async=True, timeout=0.2)


def test_a_blocking_worker_whose_handlers_all_hang_ends_after_its_grace() -> None:
    queue, stop, over = FakeQueue(), threading.Event(), threading.Event()

    def hang(_: Delivery) -> None:
        time.sleep(0.2)  # meanwhile, the worker begins to wait for a free handler
        stop.set()
        over.wait(30)

    with sync.Client(queue.url) as client:
        client.work("queue/billing", hang, until=stop, grace=0.1)
    over.set()
    assert (RELEASE, b"held") in queue.settled
    queue.close()


def test_an_unknown_order_is_named() -> None:
    with sync.Client() as client, pytest.raises(ValueError, match="order_by 'subject'"):
        client.work("queue/billing", print, order_by="subject")  # type: ignore[arg-type]


def test_a_signal_ends_all_workers() -> None:
    async def story() -> None:
        queues, begun = [FakeQueue(), FakeQueue()], []

        def handler(delivery: Delivery) -> None:
            begun.append(delivery)
            if len(begun) == len(queues):
                signal.raise_signal(signal.SIGUSR1)

        async def hold(delivery: Delivery) -> None:
            handler(delivery)
            await asyncio.sleep(60)

        async with Client(queues[0].url) as one, Client(queues[1].url) as two:
            workers = [it.work("queue/a", hold, until=signal.SIGUSR1, grace=0) for it in (one, two)]
            await asyncio.wait_for(asyncio.gather(*workers), 30)
        for queue in queues:
            assert (RELEASE, b"held") in queue.settled
            queue.close()

    asyncio.run(story())


def test_a_delay_of_a_wrong_type_fails_its_handler_and_not_the_worker() -> None:
    queue, stop = FakeQueue(), threading.Event()

    def handler(delivery: Delivery) -> None:
        stop.set()
        delivery.release("5m")  # type: ignore[arg-type]

    with sync.Client(queue.url) as client:
        client.work("queue/billing", handler, until=stop)
    assert queue.settled[0] == (RETRY, b"held")
    queue.close()


@pytest.mark.parametrize(
    ("name", "value"), [("ttl", "1h"), ("id", 7), ("key", 7), ("deliver_at", 5), ("priority", "9")]
)
def test_a_field_of_a_wrong_type_is_named(name: str, value: Any) -> None:
    with sync.Client() as client, pytest.raises(TypeError, match=f"^{name} {value!r}: want"):
        client.publish("queue/billing", b"", **{name: value})
