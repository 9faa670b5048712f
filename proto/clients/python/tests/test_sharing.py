"""Tests which messages a worker takes, and which it leaves to others."""

import asyncio
import contextlib
import contextvars
import threading
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest
from broker import Broker, wait_until
from fake import FakeQueue

from millrace_client import Client, Delivery, MillraceError, sync
from millrace_client._demand import Demand

QUEUE = "queue/patient"


@contextlib.contextmanager
def worker(url: str, **options: Any) -> Iterator[list[bytes]]:
    """Yields the payloads that a worker has begun. It finishes a `long` one only at its end."""
    stop, begun = threading.Event(), []

    def handler(job: Delivery) -> None:
        begun.append(job.payload)
        if job.payload.startswith(b"long"):
            stop.wait()

    with sync.Client(url) as client:
        working = threading.Thread(
            target=lambda: client.work(QUEUE, handler, until=stop, **options)
        )
        working.start()
        try:
            yield begun
        finally:
            stop.set()
            working.join()


def publish(broker: Broker, payloads: list[str]) -> None:
    with sync.Client(broker.url) as client, client.publisher(QUEUE) as jobs:
        for payload in payloads:
            jobs.send(payload)


def test_the_buffer_follows_the_times_of_handlers(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = SimpleNamespace(monotonic=lambda: 0.0)
    monkeypatch.setattr("millrace_client._demand.time", clock)
    demand = Demand(None, concurrency=4)
    demand.handled(1, 1.0)
    assert demand.ahead == 0
    for _ in range(200):
        demand.handled(1, 1 / 128)
    assert demand.ahead == 102
    clock.monotonic = lambda: 1.0
    demand.handled(100, 0.0)
    assert demand.ahead < 30, "the worker as a whole is slower than its handlers"
    demand.handled(1, 60.0)
    assert demand.ahead == 0


@pytest.mark.parametrize(("prefetch", "credit"), [(None, 3), (0, 3), (5, 8)])
def test_a_worker_begins_with_its_free_handlers(prefetch: int | None, credit: int) -> None:
    with (
        contextlib.closing(FakeQueue()) as queue,
        worker(queue.url, concurrency=3, prefetch=prefetch),
    ):
        wait_until(lambda: queue.opened)
        assert queue.opened[0][1].credit.messages == credit


@pytest.mark.parametrize("short", [0, 300])
def test_a_busy_worker_leaves_the_other_jobs_in_their_order(broker: Broker, short: int) -> None:
    rest = [str(number) for number in range(20)]
    with worker(broker.url) as busy:
        publish(broker, ["short"] * short)
        wait_until(lambda: len(busy) == short)
        publish(broker, ["long", *rest])
        wait_until(lambda: len(busy) > short)
        with worker(broker.url) as idle:
            wait_until(lambda: len(idle) == len(rest))
    assert busy[short:] == [b"long"]
    assert [it.decode() for it in idle] == rest


def test_batches_are_full_or_due_and_a_handler_may_settle_single_messages(broker: Broker) -> None:
    publish(broker, [str(number) for number in range(25)])
    batches: list[list[int]] = []

    async def story() -> None:
        stop = asyncio.Event()

        async def handler(batch: list[Delivery]) -> None:
            batches.append([int(it.payload) for it in batch])
            batch[0].reject("the first")
            if batches[-1][-1] == 24:
                stop.set()

        async with Client(broker.url) as client:
            await client.work_batches(QUEUE, handler, size=10, wait=2, until=stop)

    asyncio.run(asyncio.wait_for(story(), 60))
    assert batches == [list(range(10)), list(range(10, 20)), list(range(20, 25))]
    with sync.Client(broker.url) as client:
        dead = client.consume("queue/default/patient/dead", limit=3, wait=30)
        assert [int(it.payload) for it in dead] == [0, 10, 20]
        assert list(client.consume(QUEUE, wait=0.2)) == []


def test_a_failure_of_a_batch_counts_for_each_of_its_messages(broker: Broker) -> None:
    stop, attempts = threading.Event(), []

    def handler(batch: list[Delivery]) -> None:
        attempts.append([it.attempts for it in batch])
        if len(attempts) == 1:
            raise ValueError
        stop.set()

    with sync.Client(broker.url) as client:
        for _ in range(2):
            client.publish("queue/billing", "")
        client.work_batches("queue/billing", handler, size=2, wait=30, until=stop)
    assert attempts == [[0, 0], [1, 1]]


def test_a_full_target_of_one_commit_is_no_failure_for_the_rest_of_its_batch(
    broker: Broker,
) -> None:
    stop, attempts = threading.Event(), []

    def handler(batch: list[Delivery]) -> None:
        attempts.append([it.attempts for it in batch])
        if len(attempts) == 1:
            client.commit().accept(batch[0]).publish("queue/small", "").send()
        stop.set()

    publish(broker, ["a", "b"])
    with sync.Client(broker.url) as client:
        for _ in range(10):
            client.publish("queue/small", "")
        client.work_batches(QUEUE, handler, size=2, wait=30, until=stop)
    assert attempts == [[0, 0], [0, 0]]


def test_the_blocking_worker_reuses_its_threads_but_not_their_context(broker: Broker) -> None:
    publish(broker, ["short"] * 20)
    mark = contextvars.ContextVar("mark", default=False)
    seen: list[tuple[threading.Thread, bool]] = []
    stop = threading.Event()

    def handler(_: Delivery) -> None:
        seen.append((threading.current_thread(), mark.get()))
        mark.set(True)
        if len(seen) == 20:
            stop.set()

    with sync.Client(broker.url) as client:
        client.work(QUEUE, handler, until=stop)
    assert set(seen) == {(seen[0][0], False)}
    assert not seen[0][0].is_alive()


def test_a_selector_takes_only_matching_messages(broker: Broker) -> None:
    with sync.Client(broker.url) as client:
        for region in ("us", "eu"):
            client.publish(QUEUE, region, headers={"region": region})
        with worker(broker.url, selector="region = 'eu'") as begun:
            wait_until(lambda: begun)
        assert begun == [b"eu"]
        with pytest.raises(MillraceError, match="INVALID_ARGUMENT"):
            next(client.consume(QUEUE, selector="region ="))


def test_a_selector_is_not_sent_to_a_broker_that_would_ignore_it() -> None:
    with contextlib.closing(FakeQueue()) as queue, sync.Client(queue.url) as client:
        with pytest.raises(MillraceError, match="selector needs feature level 5"):
            next(client.consume(QUEUE, selector="region = 'eu'"))
        assert queue.opened == []
