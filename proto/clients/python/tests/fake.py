"""A fake queue, for situations that are rare with a real broker."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc

from millrace_client import _wire


class FakeQueue(grpc.GenericRpcHandler):
    """Delivers a message in the first call, and another one when that is settled.

    Records the first frame and the token of each call, and all settlements.
    """

    def __init__(self) -> None:
        self.opened: list[tuple[str | None, Any]] = []
        self.settled: list[tuple[int, bytes]] = []
        self._server = grpc.server(ThreadPoolExecutor(8))
        self._server.add_generic_rpc_handlers([self])
        self.url = f"http://127.0.0.1:{self._server.add_insecure_port('127.0.0.1:0')}"
        self._server.start()

    def close(self) -> None:
        self._server.stop(None)

    def service(self, details: Any) -> Any:
        if details.method != "/millrace.v1.Consumer/Consume":
            return None
        token = dict(details.invocation_metadata).get("authorization")

        def serve(frames: Iterator[Any], _: Any) -> Iterator[Any]:
            self.opened.append((token, next(frames).open))
            yield _wire.ConsumeReply(opened={"session": b"s"})
            if len(self.opened) == 1:
                yield _wire.ConsumeReply(deliveries={"deliveries": [{"tag": b"held"}]})
            for frame in frames:
                for settlement in frame.settle.settlements:
                    self.settled.extend((settlement.outcome, tag) for tag in settlement.tags)
                    if b"held" in settlement.tags:
                        yield _wire.ConsumeReply(deliveries={"deliveries": [{"tag": b"late"}]})
                if frame.HasField("settle"):
                    yield _wire.ConsumeReply(results={"sequence": frame.settle.sequence})

        return grpc.stream_stream_rpc_method_handler(
            serve, _wire.ConsumeFrame.FromString, _wire.ConsumeReply.SerializeToString
        )
