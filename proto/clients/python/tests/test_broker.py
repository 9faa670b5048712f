"""Tests the client with a real broker."""

import asyncio
import multiprocessing
import os
import subprocess
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Coroutine
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from broker import Broker

from millrace_client import (
    Client,
    Delivery,
    MillraceError,
    Origin,
    PublishError,
    Reject,
    Retry,
    _core,
    sync,
)

LIMIT = 60.0


def run(story: Coroutine[Any, Any, None]) -> None:
    asyncio.run(asyncio.wait_for(story, LIMIT))


def test_a_message_comes_as_it_was_sent(broker: Broker) -> None:
    async def story() -> None:
        async with Client(broker.url) as client:
            sent: dict[str, Any] = {
                "key": "c7",
                "subject": "order.eu",
                "id": "5",
                "content_type": "text/plain",
            }
            receipt = await client.publish("queue/billing", b"5 EUR", headers={"n": 1}, **sent)
            assert (receipt.offset, receipt.durability) == (0, "synced")
            async for order in client.consume("queue/billing", limit=1):
                assert (order.payload, order.headers) == (b"5 EUR", [("n", 1)])
                assert {name: getattr(order, name) for name in sent} == sent
                await order.accept()
            assert [order async for order in client.consume("queue/billing", wait=0.3)] == []

    run(story())


def test_a_message_can_say_more_than_its_payload(broker: Broker) -> None:
    async def story() -> None:
        now = datetime.now(UTC)
        said: dict[str, Any] = {
            "type": "OrderPlaced",
            "app_id": "shop",
            "user_id": "u",
            "content_encoding": "gzip",
            "priority": 200,
            "ttl": 3_600.3,
            "produced_at": now,
            "origin": Origin("amqp-0-9-1", b"\xff"),
        }
        async with Client(broker.url) as client:
            await client.publish("queue/billing", None, key=b"\xff", **said)
            async for order in client.consume("queue/billing", limit=1):
                assert (order.has_payload, order.key_bytes) == (False, b"\xff")
                assert {name: getattr(order, name) for name in said} == said
                order.accept()
            async with client.publisher("topic/orders", partition=2) as orders:
                for number in range(20):
                    await orders.send(str(number), key=str(number))
            events = client.read("topic/orders", follow=False)
            found = [(event.partition, event.payload) async for event in events]
            assert found == [(2, str(number).encode()) for number in range(20)]

    run(story())


def test_a_slow_handler_and_those_that_wait_behind_it_lose_no_lease(broker: Broker) -> None:
    async def story() -> None:
        async with Client(broker.url) as client:
            for number in range(4):
                await client.publish("queue/billing", str(number))
            seen: list[tuple[bytes, int]] = []
            done = asyncio.Event()

            async def slow(order: Delivery) -> None:
                if not seen:
                    # More than three leases; the loop is blocked for the first of them.
                    time.sleep(2.5)  # noqa: ASYNC251
                    await asyncio.sleep(4)
                seen.append((order.payload, order.attempts))
                if len(seen) == 4:
                    done.set()

            await client.work("queue/billing", slow, until=done)
            assert sorted(seen) == [(b"0", 0), (b"1", 0), (b"2", 0), (b"3", 0)]
            dead = client.consume("queue/billing/dead", wait=0.3)
            assert [letter async for letter in dead] == []

    run(story())


def test_what_a_handler_raises_decides(broker: Broker) -> None:
    async def story() -> None:
        async with Client(broker.url) as client:
            for payload in ("bad", "worse", "late"):
                await client.publish("queue/billing", payload)
            attempts: dict[bytes, int] = defaultdict(int)
            done = asyncio.Event()

            async def handler(order: Delivery) -> None:
                attempts[order.payload] += 1
                if sum(attempts.values()) == 6:
                    done.set()
                if order.payload == b"bad":
                    raise Reject("no such customer")
                if order.payload == b"worse":
                    raise RuntimeError("out of paper")
                if order.attempts == 0:
                    raise Retry("busy", delay=0.05)

            await client.work("queue/billing", handler, until=done)
            assert attempts == {b"bad": 1, b"worse": 3, b"late": 2}
            letters = {}
            async for letter in client.consume("queue/billing/dead", limit=2):
                assert letter.death is not None
                letters[letter.payload] = (letter.death.reason, letter.death.note)
                letter.accept()
            assert letters == {
                b"bad": ("rejected", "no such customer"),
                b"worse": ("max_deliveries", "RuntimeError: out of paper"),
            }

    run(story())


def test_a_killed_broker_loses_and_doubles_nothing(broker: Broker) -> None:
    async def story() -> None:
        async with Client(broker.url) as client:
            await client.publish("queue/patient", "held")
            orders = client.consume("queue/patient")
            held = await anext(orders)
            async with client.publisher("queue/patient") as publisher:
                for number in range(3_000):
                    await publisher.send(str(number))
                    if number == 1_500:
                        broker.kill()
                        await asyncio.to_thread(broker.start)
            # The lease and the session still exist after the restart.
            await held.accept()
            seen = []
            for _ in range(3_000):
                order = await anext(orders)
                seen.append(int(order.payload))
                order.accept()
            assert sorted(seen) == list(range(3_000))

    run(story())


def test_messages_of_a_key_keep_their_order_with_many_handlers(broker: Broker) -> None:
    async def story() -> None:
        async with Client(broker.url) as client:
            async with client.publisher("queue/billing") as publisher:
                for number in range(200):
                    await publisher.send(str(number), key=f"customer-{number % 5}")
            seen: dict[str, list[int]] = defaultdict(list)
            at_work: set[str] = set()
            done = asyncio.Event()

            async def handler(order: Delivery) -> None:
                assert order.key not in at_work
                at_work.add(order.key)
                await asyncio.sleep(0.001 * (int(order.payload) % 3))
                at_work.remove(order.key)
                seen[order.key].append(int(order.payload))
                if sum(map(len, seen.values())) == 200:
                    done.set()

            await client.work("queue/billing", handler, concurrency=8, order_by="key", until=done)
            assert all(numbers == sorted(numbers) for numbers in seen.values())

    run(story())


def test_what_a_stopped_worker_left_is_there_at_once(broker: Broker) -> None:
    async def story() -> None:
        async with Client(broker.url) as client:
            for number in range(5):
                await client.publish("queue/billing", str(number))
            stop = asyncio.Event()

            async def stuck(_: Delivery) -> None:
                stop.set()
                await asyncio.Event().wait()

            await client.work("queue/billing", stuck, until=stop, grace=0.1)
            orders = client.consume("queue/billing", limit=5, wait=1.5)
            left = [(order.payload, order.attempts) async for order in orders]
            assert sorted(left) == [(str(number).encode(), 0) for number in range(5)]

    run(story())


def test_a_topic_is_read_from_anywhere_to_its_end(broker: Broker) -> None:
    async def story() -> None:
        async with Client(broker.url) as client:
            assert [event async for event in client.read("topic/orders", follow=False)] == []
            async with client.publisher("topic/orders") as publisher:
                places = [await publisher.send(str(n), key=str(n)) for n in range(50)]
            everything = [event async for event in client.read("topic/orders", follow=False)]
            assert sorted(int(event.payload) for event in everything) == list(range(50))
            partition = (await places[0]).partition
            wanted = [event for event in everything if event.partition == partition][2:]
            part = client.read("topic/orders", start=2, partition=partition, follow=False)
            assert [event.payload async for event in part] == [event.payload for event in wanted]

            following = client.read("topic/orders", start="latest")
            first = asyncio.ensure_future(anext(following))
            while not first.done():
                await client.publish("topic/orders", "new")
                await asyncio.wait([first], timeout=0.1)
            assert first.result().payload == b"new"

    run(story())


def test_a_reader_gets_a_partition_that_was_added_while_it_was_away(
    broker: Broker, tmp_path: Path
) -> None:
    async def story() -> None:
        async with Client(broker.url) as client:
            await client.publish("topic/orders", "old")
            events = client.read("topic/orders", start="earliest")
            assert (await anext(events)).payload == b"old"
            broker.kill()
            topology = tmp_path / "topology.yaml"
            topology.write_text(topology.read_text().replace("partitions: 3", "partitions: 4"))
            broker.start()
            async with client.publisher("topic/orders", partition=3) as orders:
                await orders.send("new")
            assert (await anext(events)).payload == b"new"

    run(story())


def test_a_reader_learns_that_its_topic_was_deleted_while_it_was_away(
    broker: Broker, tmp_path: Path
) -> None:
    async def story() -> None:
        async with Client(broker.url) as client:
            await client.publish("topic/orders", "old")
            events = client.read("topic/orders", start="earliest")
            assert (await anext(events)).payload == b"old"
            broker.kill()
            elsewhere = Broker(tmp_path)
            topology = tmp_path / "topology.yaml"
            whole = topology.read_text().replace(
                "partitions: 3", "partitions: 3, deletionPolicy: Delete"
            )
            for text in [whole, whole.replace("name: orders", "name: other")]:
                topology.write_text(text)
                elsewhere.start()
                elsewhere.kill()
            topology.write_text(whole)
            broker.start()
            with pytest.raises(MillraceError) as ended:
                await anext(events)
            assert ended.value.reason == "NO_SUCH_TOPIC"

    run(story())


def test_a_publisher_names_what_was_refused(broker: Broker) -> None:
    async def story() -> None:
        async with Client(broker.url) as client:
            with pytest.raises(PublishError) as refused:  # noqa: PT012
                async with client.publisher("queue/billing") as publisher:
                    fine = await publisher.send("fine")
                    await publisher.send("x" * 2_000_000)
            assert [failure.reason for failure in refused.value.failures] == ["MESSAGE_TOO_LARGE"]
            assert (await fine).offset == 0

    run(story())


def test_the_blocking_client_does_the_same(broker: Broker) -> None:
    with sync.Client(broker.url) as client:
        with client.publisher("queue/billing") as publisher:
            for number in range(20):
                publisher.send(str(number), key=str(number % 2))
        for order in client.consume("queue/billing", limit=1):
            with order:
                assert order.payload == b"0"
        seen: dict[str, list[int]] = defaultdict(list)
        stop = threading.Event()

        def handler(order: Delivery) -> None:
            seen[order.key].append(int(order.payload))
            if sum(map(len, seen.values())) == 19:
                stop.set()

        client.work("queue/billing", handler, concurrency=4, order_by="key", until=stop)
        assert dict(seen) == {"0": list(range(2, 20, 2)), "1": list(range(1, 20, 2))}
        client.publish("topic/orders", "once")
        assert [event.payload for event in client.read("topic/orders", follow=False)] == [b"once"]


def test_a_program_that_closes_nothing_loses_nothing(broker: Broker) -> None:
    program = """if True:
        from millrace_client.sync import Client
        client = Client()
        orders = client.publisher("topic/orders")
        for number in range(1_000):
            orders.send(str(number))
        client.publish("queue/billing", "5 EUR")
        for order in client.consume("queue/billing"):
            order.accept()
            break
    """
    environment = {**os.environ, "MILLRACE_SERVER": broker.url}
    command = [sys.executable, "-W", "error", "-c", program]
    ended = subprocess.run(command, check=True, env=environment, capture_output=True, timeout=LIMIT)
    assert ended.stderr == b""
    with sync.Client(broker.url) as client:
        assert len(list(client.read("topic/orders", follow=False))) == 1_000
        assert list(client.consume("queue/billing", wait=3)) == []


def _publish(client: sync.Client) -> None:
    client.publish("queue/billing", "child")


def _fork(url: str) -> None:
    with sync.Client(url) as client:
        child = multiprocessing.get_context("fork").Process(target=_publish, args=[client])
        child.start()
        child.join(LIMIT)
        assert child.exitcode == 0


def test_a_client_made_before_a_fork_works_after_it(broker: Broker) -> None:
    # Use a new process, because other tests have already connected from this one.
    process = multiprocessing.get_context("spawn").Process(target=_fork, args=[broker.url])
    process.start()
    process.join(LIMIT)
    assert process.exitcode == 0
    with sync.Client(broker.url) as client:
        assert [order.payload for order in client.consume("queue/billing", limit=1)] == [b"child"]


def _count_threads_of_a_child(url: str) -> None:
    with sync.Client(url) as client:
        client.publish("queue/billing", "parent")
        child = os.fork()
        if child == 0:
            os._exit(len(list(Path("/proc/self/task").iterdir())))
        sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) - 1)


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_grpc_starts_no_threads_in_a_forked_process(
    broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("GRPC_ENABLE_FORK_SUPPORT", raising=False)
    spawn = multiprocessing.get_context("spawn")
    process = spawn.Process(target=_count_threads_of_a_child, args=[broker.url])
    process.start()
    process.join(LIMIT)
    assert process.exitcode == 0


def test_a_client_used_before_a_fork_says_so(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_core, "_used_by", 1)
    with sync.Client() as client, pytest.raises(MillraceError, match="after the fork"):
        client.publish("queue/billing", "child")


def test_the_worker_in_the_readme_works(broker: Broker, tmp_path: Path) -> None:
    readme = (Path(__file__).parent.parent / "README.md").read_text()
    worker = readme.split("```python\n")[1].split("```")[0]
    program = tmp_path / "worker.py"
    program.write_text(worker.replace("http://127.0.0.1:7070", broker.url))
    command = [sys.executable, "-u", str(program)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        with sync.Client(broker.url) as client:
            client.publish("queue/billing", "5 EUR")
            client.publish("queue/billing", "")
            assert process.stdout is not None
            assert process.stdout.readline() == "charged 5 EUR\n"
            for letter in client.consume("queue/billing/dead", limit=1):
                assert letter.death is not None
                assert letter.death.note == "empty"
        process.terminate()
        assert process.wait(LIMIT) == 0
