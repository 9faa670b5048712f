"""Tests how the client finds the leaders, with three brokers."""

import contextlib
import signal
import threading
import time
from collections.abc import Callable

import pytest
from broker import Advertised, Cluster

from millrace_client import Delivery, MillraceError, sync

QUEUE = "queue/default/billing"


def use(client: sync.Client, count: int = 10) -> float:
    """Publishes and consumes messages. Returns the longest time that one of them took."""
    longest = 0.0
    for _ in range(count):
        begun = time.monotonic()
        client.publish(QUEUE, "5 EUR")
        for order in client.consume(QUEUE, limit=1):
            order.accept().result()
        longest = max(longest, time.monotonic() - begun)
    return longest


def test_only_the_leader_matters(cluster: Callable[[Advertised], Cluster]) -> None:
    brokers = cluster("own").leader_first(QUEUE)
    with sync.Client(brokers[1].url) as client:
        use(client)
        # A client that needs this broker to forward its calls would wait for ten seconds.
        brokers[1].send(signal.SIGSTOP)
        assert use(client) < 5


def test_a_leader_that_stands_still_is_left_soon(
    cluster: Callable[[Advertised], Cluster],
) -> None:
    brokers = cluster("own").leader_first(QUEUE)
    with sync.Client(brokers[0].url) as client:
        use(client)
        brokers[0].send(signal.SIGSTOP)
        # An election takes a second or two. The loss of the connection would be noticed after ten.
        assert use(client) < 8


def test_requests_and_replies_leave_the_only_configured_broker_when_it_stands_still(
    cluster: Callable[[Advertised], Cluster],
) -> None:
    server, stop = cluster("own").leader_first(QUEUE)[1], threading.Event()

    def look_up(question: Delivery) -> None:
        question.reply("1.08").result()

    with sync.Client(server.url) as client:
        use(client)
        working = threading.Thread(target=lambda: client.work(QUEUE, look_up, until=stop))
        working.start()
        try:
            client.request(QUEUE, "EUR")
            server.send(signal.SIGSTOP)
            # The broker never returns, so only another one can bring an answer.
            end, answer = time.monotonic() + 30, None
            while answer is None and time.monotonic() < end:
                with contextlib.suppress(MillraceError):
                    answer = client.request(QUEUE, "EUR", timeout=1)
            assert answer is not None
        finally:
            stop.set()
            working.join()


def test_a_commit_leaves_a_leader_that_stands_still(
    cluster: Callable[[Advertised], Cluster], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("millrace_client._stream._KEEPALIVE_MS", 600_000)
    brokers = cluster("own").leader_first("queue/default/patient")
    with sync.Client(brokers[1].url, timeout=30) as client:
        client.publish("queue/patient", "order")
        for order in client.consume("queue/patient", limit=1):
            brokers[0].send(signal.SIGSTOP)
            client.commit().accept(order).publish(QUEUE, "invoice").send()
        assert [it.payload for it in client.consume(QUEUE, limit=1, wait=30)] == [b"invoice"]


@pytest.mark.parametrize("advertised", ["next", "nobody"])
def test_leaders_that_cannot_be_reached_cost_one_line_in_the_log(
    cluster: Callable[[Advertised], Cluster],
    advertised: Advertised,
    caplog: pytest.LogCaptureFixture,
) -> None:
    """As with a load balancer in front of all brokers, or through a forwarded port."""
    server = cluster(advertised).leader_first(QUEUE)[1]
    with sync.Client(server.url) as client:
        begun = time.monotonic()
        while not caplog.records:
            # A stream that waits for such a leader is given up after ten seconds.
            assert use(client) < 9
            assert time.monotonic() < begun + 60
        use(client)
        (line,) = caplog.messages
        assert f"so {server.url} forwards what it leads" in line
