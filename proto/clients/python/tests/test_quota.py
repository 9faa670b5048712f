"""Tests publishing against a quota for the rate of messages."""

import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc

from millrace_client import _wire, sync


def refused(reason: str, millis: int) -> Any:
    wait = {"nanos": millis * 1_000_000}
    return {"refused": {"reason": reason, "applied": "NOT_APPLIED", "retry_after": wait}}


def test_a_publisher_waits_out_a_quota_on_its_connection() -> None:
    calls: list[tuple[str, float]] = []
    has_frame = threading.Event()

    def serve(frames: Iterator[Any], context: Any) -> Iterator[Any]:
        calls.append((context.peer(), time.monotonic()))
        yield _wire.PublishReply(credit={"messages": 10, "bytes": 1_000})
        if len(calls) == 1:
            next(frames)
            has_frame.set()
            next(frames)
            quota, overtaking = refused("QUOTA_EXCEEDED", 400), refused("NOT_LEADER", 1)
            yield _wire.PublishReply(decision={"sequence": 1, "results": [quota]})
            yield _wire.PublishReply(decision={"sequence": 2, "results": [overtaking]})
        for frame in frames:
            results = [{"acknowledged": {"replicas": 1}} for _ in frame.batches]
            yield _wire.PublishReply(decision={"sequence": frame.sequence, "results": results})

    method: Any = grpc.stream_stream_rpc_method_handler(
        serve, _wire.PublishFrame.FromString, _wire.PublishReply.SerializeToString
    )
    api = grpc.method_handlers_generic_handler("millrace.v1.Publisher", {"PublishStream": method})
    server = grpc.server(ThreadPoolExecutor(4), [api])
    url = f"http://127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    server.start()
    try:
        with sync.Client(url, direct=False) as client, client.publisher("queue/billing") as orders:
            orders.send("first")
            assert has_frame.wait(10)
            orders.send("second")
    finally:
        server.stop(None)

    (first_peer, first_at), (second_peer, second_at) = calls
    assert second_at - first_at >= 0.4
    assert second_peer == first_peer
