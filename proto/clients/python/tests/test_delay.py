"""Tests relative delays, `cancel` and the last attempt."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from typing import Any

import grpc
import pytest
from broker import Broker

from millrace_client import MillraceError, Receipt, _wire, message, sync

QUEUE = "queue/billing"


def test_a_delayed_message_waits_and_can_be_cancelled_until_it_is_delivered(broker: Broker) -> None:
    with sync.Client(broker.url) as client:
        late = client.publish(QUEUE, b"late", delay=timedelta(hours=1))
        before = datetime.now(UTC)
        soon = client.publish(QUEUE, b"soon", delay=0.05)
        after = datetime.now(UTC)
        [order] = client.consume(QUEUE, limit=1, wait=60)
        assert order.payload == b"soon"
        assert order.deliver_at is not None
        assert before <= order.deliver_at - timedelta(seconds=0.05) <= after
        assert not client.cancel(QUEUE, soon)
        with pytest.raises(ValueError, match="receipt of topic/"):
            client.cancel(QUEUE, client.publish("topic/orders", b"copied", delay=3600))
        assert client.cancel(QUEUE, late)
        assert not client.cancel(QUEUE, late)
        with pytest.raises(MillraceError, match="NO_SUCH_QUEUE"):
            client.cancel("queue/missing", 0)


def test_only_the_delivery_before_the_dead_letter_is_the_last_attempt(broker: Broker) -> None:
    with sync.Client(broker.url) as client:
        client.publish(QUEUE, b"5 EUR")
        seen = []
        for order in client.consume(QUEUE, limit=3, wait=60):
            seen.append((order.attempts, order.last_attempt))
            order.retry()
        assert seen == [(0, False), (1, False), (2, True)]
        [letter] = client.consume(f"{QUEUE}/dead", limit=1, wait=60)
        assert letter.payload == b"5 EUR"


@pytest.mark.parametrize(
    ("fields", "complaint"),
    [
        ({"delay": -1}, "at least 0"),
        ({"delay": timedelta(seconds=-1)}, "at least 0"),
        ({"delay": timedelta.max}, "year 10000"),
        ({"delay": float("nan")}, "delay nan"),
        ({"delay": "5m"}, "a number of seconds"),
        ({"delay": 0, "deliver_at": datetime.now(UTC)}, "only one of them"),
    ],
)
def test_an_invalid_delay_is_refused(fields: Any, complaint: str) -> None:
    with pytest.raises((ValueError, TypeError), match=complaint):
        message.encode(b"", **fields)


@pytest.fixture
def loses_first_reply() -> Iterator[str]:
    """A server that fails the first `Cancel`. The repeat misses offset 0, and removes others."""
    calls = []

    def cancel(request: Any, context: grpc.ServicerContext) -> Any:
        calls.append(request)
        if len(calls) == 1:
            context.abort(grpc.StatusCode.UNAVAILABLE, "connection reset")
        return _wire.CancelResponse(missed=[one for one in request.offsets if one == 0])

    method: Any = grpc.unary_unary_rpc_method_handler(
        cancel, _wire.CancelRequest.FromString, _wire.CancelResponse.SerializeToString
    )
    service = grpc.method_handlers_generic_handler("millrace.v1.Queues", {"Cancel": method})
    server = grpc.server(ThreadPoolExecutor(2), [service])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    yield f"http://127.0.0.1:{port}"
    server.stop(None)


def test_a_miss_after_a_lost_reply_is_an_unknown_outcome(loses_first_reply: str) -> None:
    with sync.Client(loses_first_reply) as client, pytest.raises(MillraceError) as raised:
        client.cancel(QUEUE, 0)
    assert raised.value.applied == "unknown"
    assert "either cancelled or delivered" in raised.value.message


def test_a_removal_after_a_lost_reply_is_a_success(loses_first_reply: str) -> None:
    with sync.Client(loses_first_reply) as client:
        assert client.cancel(QUEUE, 1)


@pytest.mark.parametrize(
    ("address", "receipt", "complaint"),
    [
        ("topic/orders", 0, "published to a queue"),
        (QUEUE, Receipt(0, None, "replicated", 3, duplicate=False), "offset None"),
        (QUEUE, Receipt(2, 0, "synced", 3, duplicate=False), "partition 2"),
        (QUEUE, -1, "at least 0"),
    ],
)
def test_cancel_needs_a_queue_and_an_offset(
    loses_first_reply: str, address: str, receipt: Receipt | int, complaint: str
) -> None:
    with sync.Client(loses_first_reply) as client, pytest.raises(ValueError, match=complaint):
        client.cancel(address, receipt)
