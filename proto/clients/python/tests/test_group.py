"""Tests readers in a group. The conformance suite has handovers and the faults of brokers."""

import asyncio
from typing import Any

import pytest
from broker import Broker

from millrace_client import Client, Event, MillraceError, sync


def test_a_group_skips_neither_failed_nor_cancelled_messages(broker: Broker) -> None:
    def failing(event: Event) -> None:
        assert event.offset == 0

    with sync.Client(broker.url) as client:
        with client.publisher("topic/orders", partition=0) as orders:
            orders.send("first")
            orders.send("second")
        with pytest.raises(MillraceError) as caught:
            client.read_group("topic/orders", "billing", failing, attempts_max=2)
    assert caught.value.reason == "HANDLER_FAILED"
    assert caught.value.metadata == {"partition": "0", "offset": "1"}

    begun = []

    async def story() -> None:
        stop = asyncio.Event()

        async def hanging(event: Event) -> None:
            begun.append(event.offset)
            stop.set()
            await asyncio.Event().wait()

        async with Client(broker.url) as client:
            await client.read_group("topic/orders", "billing", hanging, until=stop, grace=0)

    for _ in range(2):
        asyncio.run(story())
    assert begun == [1, 1]


@pytest.mark.parametrize(
    ("name", "value"), [("session_timeout", 1), ("attempts_max", -1), ("instance", 7), ("frm", 0)]
)
def test_a_wrong_setting_of_a_group_is_named(name: str, value: Any) -> None:
    with (
        sync.Client("http://127.0.0.1:1") as client,
        pytest.raises((TypeError, ValueError), match=name),
    ):
        client.read_group("topic/orders", "billing", print, **{name: value})
