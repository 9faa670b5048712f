"""Tells the program when the client gains or loses its connection."""

import concurrent.futures
import contextlib
import inspect
import logging
from collections.abc import Callable

from . import _arguments

log = logging.getLogger("millrace_client")


class Listener:
    """Calls `on_connection` in a thread of its own, so that it may block or use the client."""

    def __init__(self, callback: Callable[[bool], object] | None) -> None:
        if callback is not None and (
            not callable(callback) or inspect.iscoroutinefunction(callback)
        ):
            raise _arguments.wrong("on_connection", callback, "a function without `async`")
        self._callback = callback
        self._is_connected: bool | None = None
        self._thread: concurrent.futures.ThreadPoolExecutor | None = None

    @property
    def awaits_loss(self) -> bool:
        """Whether the loss of all connections would be news to the program."""
        return self._callback is not None and self._is_connected is not False

    def tell(self, is_connected: bool) -> None:
        """Reports the state, if it has changed."""
        if self._callback is None or is_connected == self._is_connected:
            return
        self._is_connected = is_connected
        self._thread = self._thread or concurrent.futures.ThreadPoolExecutor(1, "millrace-events")
        # A program that is ending starts no more work.
        with contextlib.suppress(RuntimeError):
            self._thread.submit(_call, self._callback, is_connected)

    def close(self) -> None:
        """Lets the thread end after the calls that are due."""
        self._callback = None
        if self._thread is not None:
            self._thread.shutdown(wait=False)


def _call(callback: Callable[[bool], object], is_connected: bool) -> None:
    try:
        callback(is_connected)
    except Exception:
        log.exception("on_connection failed")
