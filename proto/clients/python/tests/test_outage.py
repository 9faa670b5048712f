"""Tests that calls and workers end, and what the program is told, when the broker is away."""

import asyncio
import signal
import socket
import threading
import time

import grpc
import pytest
from broker import Broker, wait_until

from millrace_client import Client, Delivery, MillraceError, PublishError, _refusals, sync

QUEUE = "queue/patient"


def test_a_consumer_leaves_a_server_that_never_completes_the_connection(broker: Broker) -> None:
    with sync.Client(broker.url) as client:
        client.publish(QUEUE, "waiting")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        urls = f"http://127.0.0.1:{silent.getsockname()[1]},{broker.url}"
        with sync.Client(urls, direct=False) as client:
            assert [it.payload for it in client.consume(QUEUE, limit=1, wait=15)] == [b"waiting"]


def test_what_ends_after_its_client_is_no_error_in_another(broker: Broker) -> None:
    connecting = grpc.ChannelConnectivity.CONNECTING

    async def watch(port: int) -> grpc.aio.Channel:
        channel = grpc.aio.insecure_channel(f"127.0.0.1:{port}")
        while (state := channel.get_state(try_to_connect=True)) != connecting:
            await channel.wait_for_state_change(state)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(channel.wait_for_state_change(connecting), 0.05)
        return channel

    with sync.Client(broker.url) as other:
        other.publish(QUEUE, "before")
        with socket.create_server(("127.0.0.1", 0)) as silent, sync.Client() as closed:
            channel = closed._core.submit(watch(silent.getsockname()[1])).result()
        wait_until(lambda: channel.get_state() != connecting)
        assert other.publish(QUEUE, "after").offset == 1


def test_what_was_given_up_is_not_sent_later(broker: Broker) -> None:
    async def story() -> None:
        async with Client(broker.url) as client:
            broker.kill()
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(client.publish(QUEUE, "given up"), 0.2)
            broker.start()
            assert (await client.publish(QUEUE, "awaited")).offset == 0

    asyncio.run(asyncio.wait_for(story(), 60))


@pytest.mark.parametrize("skew", [-3600, 0, 3600])
def test_only_a_request_that_was_stored_late_is_skipped(broker: Broker, skew: int) -> None:
    with sync.Client(broker.url) as client:
        for payload, delay in (("first", 0), ("late", 700), ("slow", 100), ("last", 0)):
            headers = {"millrace-deadline": int((time.time() + skew - delay + 600) * 1000)}
            client.publish(QUEUE, payload, ttl=600, reply_to="reply/a", headers=headers)
        taken = [it.payload for it in client.consume(QUEUE, limit=3, wait=30)]
    assert sorted(taken) == [b"first", b"last", b"slow"]


@pytest.mark.parametrize("ttl", [None, 600])
def test_a_request_has_a_deadline_unless_it_has_a_ttl(broker: Broker, ttl: int | None) -> None:
    async def story() -> None:
        async with Client(broker.url) as client:
            end = time.time() + 40
            asked = asyncio.ensure_future(client.request(QUEUE, "", timeout=40, ttl=ttl))
            async for question in client.consume(QUEUE, limit=1):
                wanted = None if ttl else pytest.approx(end * 1000, abs=10_000)
                assert question.header("millrace-deadline") == wanted
                await question.reply("")
            await asked

    asyncio.run(asyncio.wait_for(story(), 60))


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP])
def test_a_worker_ends_without_its_broker(broker: Broker, fault: signal.Signals) -> None:
    stop = threading.Event()

    def handler(_: Delivery) -> None:
        broker.send(fault)
        stop.set()
        client.publish("queue/billing", "never stored")

    def run() -> None:
        with client:
            client.work(QUEUE, handler, until=stop, grace=0.1)

    client = sync.Client(broker.url, timeout=600)
    client.publish(QUEUE, "order")
    working = threading.Thread(target=run, daemon=True)
    working.start()
    working.join(40)
    assert not working.is_alive()


def test_the_program_learns_of_each_change_of_the_connection(broker: Broker) -> None:
    states: list[bool] = []
    with sync.Client(broker.url, on_connection=states.append) as client:
        client.publish(QUEUE, "order")
        wait_until(lambda: states[-1:] == [True])
        states.clear()
        broker.kill()
        wait_until(lambda: states)
        broker.start()
        wait_until(lambda: len(states) > 1)
    assert states == [False, True]


def test_flush_names_each_refused_message(broker: Broker, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_refusals, "_KEPT_BYTES_MAX", 100_000)
    with sync.Client(broker.url) as client:
        orders = client.publisher("queue/small")
        for _ in range(10):
            orders.send("fits").result()
        for number in range(10, 1_510):
            orders.send(str(number).ljust(200), key="k")
        with pytest.raises(PublishError) as caught:
            orders.flush()
        orders.flush()
    error: MillraceError = caught.value.refused[0].error
    assert (caught.value.count, error.reason) == (1_500, "QUEUE_FULL")
    assert [it.index for it in caught.value.refused] == list(range(10, 1_510))
    kept = [it for it in caught.value.refused if it.message is not None]
    assert 100 < len(kept) < 1_500
    assert all(it.message and int(it.message.payload) == it.index for it in kept)
