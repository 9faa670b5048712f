"""Tests requests and answers with a real broker."""

import asyncio
import threading
import time
from collections.abc import Coroutine
from typing import Any

import pytest
from broker import Broker

from millrace_client import Client, Delivery, MillraceError, sync

LIMIT = 60.0


def run(story: Coroutine[Any, Any, None]) -> None:
    asyncio.run(asyncio.wait_for(story, LIMIT))


async def convert(request: Delivery) -> None:
    assert request.ttl is not None, "a worker could get it when nobody waits any more"
    assert await request.reply(request.payload + b" 1.08", type="Rate")


def test_each_request_gets_its_own_answer(broker: Broker) -> None:
    async def story() -> None:
        async with Client(broker.url) as worker, Client(broker.url) as client:
            stop = asyncio.Event()
            working = asyncio.create_task(
                worker.work("queue/billing", convert, concurrency=10, until=stop)
            )
            asked = [
                client.request("queue/billing", str(number), timeout=20) for number in range(50)
            ]
            answers = await asyncio.gather(*asked)
            payloads = [answer.payload for answer in answers]
            assert payloads == [f"{number} 1.08".encode() for number in range(50)]
            assert answers[0].type == "Rate"
            stop.set()
            await working

    run(story())


def test_a_request_without_an_answer_ends_in_time(broker: Broker) -> None:
    async def story() -> None:
        async with Client(broker.url) as client:
            begun = time.monotonic()
            with pytest.raises(MillraceError) as caught:
                await client.request("queue/billing", b"EUR", timeout=0.5)
            assert (caught.value.reason, caught.value.applied) == ("NO_ANSWER", "unknown")
            assert time.monotonic() - begun < 5
            with pytest.raises(MillraceError) as caught:
                await client.request("queue/nowhere", b"EUR", timeout=20)
            assert caught.value.reason == "NO_SUCH_QUEUE"

    run(story())


def test_a_request_fails_clearly_when_the_broker_has_lost_its_address(broker: Broker) -> None:
    async def story() -> None:
        async with Client(broker.url) as client:
            asked = asyncio.create_task(client.request("queue/patient", b"EUR", timeout=40))
            async for request in client.consume("queue/patient", limit=1):
                broker.kill()
                broker.start()
                with pytest.raises(MillraceError) as caught:
                    await asked
                assert caught.value.reason == "NO_ANSWER"
                # Nobody waits any more. That is no failure of the worker.
                assert await request.reply(b"1.08") is False
                await request.accept()
            asked = asyncio.create_task(client.request("queue/patient", b"GBP", timeout=40))
            async for request in client.consume("queue/patient", limit=1):
                async with request:
                    await convert(request)
            assert (await asked).payload == b"GBP 1.08"

    run(story())


def test_without_asyncio_it_is_the_same(broker: Broker) -> None:
    with sync.Client(broker.url) as client:
        stop = threading.Event()

        def convert(request: Delivery) -> None:
            request.reply("1.08").result()

        working = threading.Thread(
            target=client.work, args=("queue/billing", convert), kwargs={"until": stop}
        )
        working.start()
        assert client.request("queue/billing", "EUR", timeout=20).payload == b"1.08"
        stop.set()
        working.join()
