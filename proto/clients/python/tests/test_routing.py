"""Tests how the client finds the leaders, with three brokers."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Literal

import pytest
from broker import Cluster

from millrace_client import sync

QUEUE = "queue/default/billing"
Advertised = Literal["own", "next", "nobody"]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Callable[[Advertised], Cluster]]:
    if "MILLRACE_BIN" not in os.environ:
        pytest.skip("MILLRACE_BIN names no broker")
    started: list[Cluster] = []

    def start(advertise: Advertised) -> Cluster:
        started.append(Cluster(tmp_path, advertise))
        return started[0]

    yield start
    for one in started:
        one.kill()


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
