"""Tests each way in which a handler can end. Only one that has run to its end is accepted."""

import asyncio
import concurrent.futures
import contextlib
import functools
import sys
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any

import pytest
from broker import Broker
from fake import FakeQueue

from millrace_client import Client, Delivery, Event, MillraceError, Reject, sync
from millrace_client._delivery import ACCEPT, REJECT, RELEASE, RETRY

Ending = Callable[[Any, Delivery], object]


class UnprintableError(Exception):
    def __str__(self) -> str:
        raise ValueError


def throw(error: BaseException) -> None:
    raise error


def generator(_: object) -> Iterator[None]:
    yield


async def async_generator(_: object) -> AsyncIterator[None]:
    yield


async def coroutine(_: object) -> None:
    raise Reject


class AsyncCallable:
    async def __call__(self, _: object) -> None:
        pass


def failed_future() -> concurrent.futures.Future[None]:
    future: concurrent.futures.Future[None] = concurrent.futures.Future()
    future.set_exception(ValueError())
    return future


ENDINGS: dict[str, tuple[Ending, int]] = {
    "return": (lambda _client, _order: None, ACCEPT),
    "exit": (lambda _client, _order: sys.exit(0), RETRY),
    "cancelled": (lambda _client, _order: throw(asyncio.CancelledError()), RETRY),
    "unprintable": (lambda _client, _order: throw(UnprintableError()), RETRY),
    "generator": (lambda _client, order: generator(order), RETRY),
    "failed future": (lambda _client, _order: failed_future(), RETRY),
    "unsent commit": (lambda client, order: client.commit().accept(order), RETRY),
    "error after a settlement": (lambda _client, order: (order.release(), 1 / 0), RELEASE),
}


def settled_by_blocking(ending: Ending) -> list[tuple[int, bytes]]:
    """The second message arrives after the first is settled, and needs the slot of that."""
    queue, stop = FakeQueue(), threading.Event()
    with sync.Client(queue.url) as client, contextlib.closing(queue):

        def handler(order: Delivery) -> object:
            if not queue.settled:
                return ending(client, order)
            stop.set()
            return None

        client.work("queue/billing", handler, until=stop)
    return queue.settled


def settled_by_async(ending: Ending, **options: Any) -> list[tuple[int, bytes]]:
    async def story() -> None:
        stop = asyncio.Event()
        async with Client(queue.url) as client:

            def handler(order: Delivery) -> object:
                if not queue.settled:
                    return ending(client, order)
                stop.set()
                return None

            await client.work("queue/billing", handler, until=stop, **options)

    with contextlib.closing(FakeQueue()) as queue:
        asyncio.run(asyncio.wait_for(story(), 60))
    return queue.settled


@pytest.mark.parametrize("name", ENDINGS)
@pytest.mark.parametrize("settled_by", [settled_by_blocking, settled_by_async])
def test_an_ending_settles_its_message_and_frees_its_slot(settled_by: Any, name: str) -> None:
    ending, outcome = ENDINGS[name]
    assert settled_by(ending) == [(outcome, b"held"), (ACCEPT, b"late")]


def test_a_returned_coroutine_is_run_or_is_a_failure() -> None:
    async def without_await(_: object, order: Delivery) -> object:
        return coroutine(order)

    assert settled_by_async(without_await)[0] == (REJECT, b"held")
    assert settled_by_blocking(lambda _, order: coroutine(order))[0] == (RETRY, b"held")


async def swallow_cancellation(*_: object) -> None:
    with contextlib.suppress(asyncio.CancelledError):
        await asyncio.Event().wait()


def test_a_handler_that_swallows_its_timeout_has_failed() -> None:
    assert settled_by_async(swallow_cancellation, timeout=0.05)[0] == (RETRY, b"held")


@pytest.mark.parametrize("is_stopped", [True, False])
def test_a_handler_that_the_end_of_the_program_cancels_is_not_counted(is_stopped: bool) -> None:
    async def story() -> None:
        begun = asyncio.Event()

        async def handler(_: Delivery) -> None:
            begun.set()
            await (swallow_cancellation() if is_stopped else asyncio.Event().wait())

        until = begun if is_stopped else None
        working = asyncio.ensure_future(client.work("queue/a", handler, until=until, grace=0))
        # Otherwise `asyncio.run` cancels the worker and the handler together.
        await (working if is_stopped else begun.wait())

    with contextlib.closing(FakeQueue()) as queue:
        client = Client(queue.url)
        asyncio.run(story())
        asyncio.run(client.close())
    assert queue.settled[0] == (RELEASE, b"held")


@pytest.mark.parametrize(
    "handler",
    [coroutine, functools.partial(coroutine), AsyncCallable(), generator, async_generator],
)
def test_a_handler_of_the_wrong_kind_is_refused_at_once(handler: Any) -> None:
    with sync.Client("http://127.0.0.1:1") as client:
        with pytest.raises(TypeError, match="want a function without"):
            client.work("queue/billing", handler)
        with pytest.raises(TypeError, match="want a function without"):
            client.read_group("topic/orders", "billing", handler)


def test_with_does_not_accept_what_was_given_to_a_commit() -> None:
    with contextlib.closing(FakeQueue()) as queue, sync.Client(queue.url) as client:
        for order in client.consume("queue/billing", limit=1):
            with order:
                client.commit().accept(order)
    assert queue.settled[0] == (RETRY, b"held")


def test_a_group_does_not_pass_what_was_given_to_an_unsent_commit(broker: Broker) -> None:
    with sync.Client(broker.url) as client:

        def handler(event: Event) -> None:
            client.commit().advance(event)

        client.publish("topic/orders", "first")
        with pytest.raises(MillraceError, match=r"2 times with offset 0.*has not succeeded"):
            client.read_group("topic/orders", "billing", handler, attempts_max=2)
