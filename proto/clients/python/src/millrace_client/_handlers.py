"""Calls the handlers of workers and groups. Only one that has run to its end succeeds."""

import asyncio
import concurrent.futures
import inspect
from collections.abc import Callable

from . import _arguments
from ._core import Outcome


def check(handler: object) -> None:
    """Raises `TypeError` for a handler whose call would not run its code."""
    if not callable(handler):
        raise _arguments.wrong("handler", handler, "a function")
    if _is(inspect.isgeneratorfunction, handler) or _is(inspect.isasyncgenfunction, handler):
        raise _arguments.wrong("handler", handler, "a function without `yield`")


def check_blocking(handler: object) -> None:
    """Like `check`, for the client without asyncio."""
    check(handler)
    if _is(inspect.iscoroutinefunction, handler):
        wanted = "a function without `async`, or use millrace_client.Client"
        raise _arguments.wrong("handler", handler, wanted)


def call_blocking[T](handler: Callable[[T], object], argument: T) -> None:
    """Calls a handler, and waits for a future that it returns."""
    result = handler(argument)
    if isinstance(result, concurrent.futures.Future):
        result = result.result()
    # What an `Outcome` stands for is under way already.
    if inspect.isawaitable(result) and not isinstance(result, Outcome):
        if inspect.iscoroutine(result):
            result.close()
        raise TypeError(f"the handler returned {result!r:.60}, which needs asyncio")
    _refuse_generator(result)


async def call[T](handler: Callable[[T], object], argument: T) -> None:
    """Calls a handler, and awaits what it returns."""
    result = handler(argument)
    if isinstance(result, concurrent.futures.Future):
        result = asyncio.wrap_future(result)
    if inspect.isawaitable(result):
        result = await result
    while inspect.iscoroutine(result):
        result = await result
    _refuse_generator(result)


def failure(error: BaseException) -> Exception:
    """Turns any ending of a handler, such as `sys.exit`, into an ordinary failure."""
    if isinstance(error, Exception):
        return error
    ordinary = RuntimeError(f"the handler ended with {error!r}")
    ordinary.__cause__ = error
    return ordinary


def _is(kind: Callable[[object], bool], handler: object) -> bool:
    return kind(handler) or kind(type(handler).__call__)


def _refuse_generator(result: object) -> None:
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise TypeError(f"the handler returned {result!r:.60}, whose code has not run")
