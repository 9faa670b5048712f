"""What a commit reports and repeats after replies that were lost or refused."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
import pytest

from millrace_client import MillraceError, _wire, sync

FULL = {"reason": "QUEUE_FULL", "applied": 1}
LOST = {"reason": "SHARD_UNAVAILABLE", "applied": 3, "retry_after": {"nanos": 1}}
REPLIES = [FULL, LOST, FULL, {**FULL, "metadata": {"outcome": "refused"}}]


@pytest.fixture
def scripted() -> Iterator[tuple[str, list[Any]]]:
    """A server that fails with `REPLIES` and then succeeds, and the requests that it got."""
    requests: list[Any] = []

    def commit(request: Any, context: Any) -> Any:
        requests.append(request)
        if len(requests) <= len(REPLIES):
            error = _wire.Error(**REPLIES[len(requests) - 1]).SerializeToString()
            status = _wire.Status(details=[{"type_url": "/millrace.v1.Error", "value": error}])
            context.set_trailing_metadata([("grpc-status-details-bin", status.SerializeToString())])
            context.abort(grpc.StatusCode.ABORTED, "as scripted")
        return _wire.CommitResponse(arrived=True)

    method: Any = grpc.unary_unary_rpc_method_handler(
        commit, _wire.CommitRequest.FromString, _wire.CommitResponse.SerializeToString
    )
    service = grpc.method_handlers_generic_handler("millrace.v1.Committer", {"Commit": method})
    server = grpc.server(ThreadPoolExecutor(2), [service])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    yield f"http://127.0.0.1:{port}", requests
    server.stop(None)


def test_only_a_final_refusal_ends_an_unknown_outcome(scripted: tuple[str, list[Any]]) -> None:
    url, requests = scripted
    with sync.Client(url) as client:
        commit = client.commit().publish("queue/a", "result")
        for applied in "no", "unknown", "no":
            with pytest.raises(MillraceError) as raised:
                commit.send()
            assert raised.value.applied == applied
        assert commit.send().arrived
        with pytest.raises(RuntimeError, match="was sent"):
            commit.publish("queue/a", "more")
    assert [it.HasField("age") for it in requests] == [False, False, True, True, False]
    assert [it.id == requests[0].id for it in requests] == [True, True, True, True, False]
