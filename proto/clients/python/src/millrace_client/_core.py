"""The client's own thread, with an event loop, the connections, and the calls.

Lease extensions, answers to pings and repeated publishes run here. So a handler that blocks its
thread or event loop does not lose its message.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import inspect
import os
import threading
from collections.abc import Callable, Coroutine, Generator
from typing import TYPE_CHECKING, Any

from . import errors
from ._backoff import Backoff
from ._routing import Options, Routing
from ._stream import Call
from .errors import MillraceError

if TYPE_CHECKING:
    from ._tracing import Tracing


_CLOSE_SECONDS = 2.0

_used_by: int | None = None
"""Id of the process that has used gRPC. gRPC aborts forked processes that connect, too."""


class Core:
    """The thread with the event loop. It starts when it is first used."""

    def __init__(self, options: Options, tracing: Tracing | None) -> None:
        self.options = options
        self.tracing = tracing
        self.routing = Routing(options)
        """Used only by the thread."""
        self._lock = threading.Lock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._closed = False

    def loop(self) -> asyncio.AbstractEventLoop:
        """The event loop. Starts the thread if necessary."""
        global _used_by  # noqa: PLW0603
        with self._lock:
            if self._closed:
                raise MillraceError(errors.CLOSED, "the client is closed")
            if _used_by not in (None, os.getpid()):
                text = (
                    "the process was forked from one that had used a client already: use clients "
                    "after the fork only, or start processes with the method `spawn`"
                )
                raise MillraceError("FORKED", text)
            if self._loop is None:
                _used_by = os.getpid()
                # Otherwise gRPC starts its threads again in each forked process, where they often
                # crash. gRPC reads the variable when it is first used.
                os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")
                self._loop = asyncio.new_event_loop()
                self._thread = threading.Thread(
                    target=_run, args=(self._loop,), name="millrace-client", daemon=True
                )
                self._thread.start()
            return self._loop

    @property
    def is_closed(self) -> bool:
        """Whether `close` was called."""
        return self._closed

    def is_idle(self) -> bool:
        """Whether the thread was never used in this process."""
        return self._loop is None or _used_by != os.getpid()

    def submit[T](self, work: Coroutine[Any, Any, T]) -> concurrent.futures.Future[T]:
        """Runs a coroutine on the client's thread."""
        try:
            return asyncio.run_coroutine_threadsafe(work, self.loop())
        except BaseException:
            work.close()
            raise

    def call_soon(self, function: Callable[..., object], *arguments: object) -> None:
        """Runs a function on the client's thread."""
        self.loop().call_soon_threadsafe(function, *arguments)

    def close(self) -> None:
        """Closes the connections and ends the thread."""
        with self._lock:
            loop, thread = self._loop, self._thread
            is_own = _used_by == os.getpid()
            self._closed, self._loop, self._thread = True, None, None
        if loop is None or thread is None or not is_own:
            return
        asyncio.run_coroutine_threadsafe(self._end(), loop).result()
        loop.call_soon_threadsafe(loop.stop)
        if thread is not threading.current_thread():
            thread.join()

    async def _end(self) -> None:
        _drop_late_events(asyncio.get_running_loop())
        self.routing.watchdog.close()
        tasks = asyncio.all_tasks() - {asyncio.current_task()}
        for task in tasks:
            # Those of gRPC itself, which are no coroutines of Python, end with their calls. If they
            # were cancelled, events of these calls could come after the end of the loop.
            if inspect.iscoroutine(task.get_coro()):
                task.cancel()
        if tasks:
            await asyncio.wait(tasks, timeout=_CLOSE_SECONDS)
        await self.routing.close()

    async def call(
        self,
        method: str,
        request: Any,
        reply: Any,
        about: tuple[str, int] | None = None,
        *,
        on_repeat: Callable[[MillraceError], None] | None = None,
    ) -> Any:
        """Calls a method and returns the reply. Repeats the call after transient errors.

        It goes to the leader of an address and partition, or to the configured server. Runs on the
        client's thread. `on_repeat` gets the error of each attempt that is repeated.
        """
        loop = asyncio.get_running_loop()
        end = loop.time() + self.options.call_seconds
        backoff = Backoff()
        while True:
            route = (
                await self.routing.to(*about) if about is not None else self.routing.configured()
            )
            call = Call(route, method, request, reply, end - loop.time())
            self.routing.watchdog.watch(route, call.lose)
            try:
                answer = await call.answer()
            except MillraceError as error:
                # After the failure of a leader, the configured server can forward the call.
                is_detour = self.routing.failed(route, error)
                pause = 0.0 if is_detour else max(backoff.delay(), error.retry_after or 0.0)
                if not error.passes() or loop.time() + pause >= end:
                    raise
                if on_repeat is not None:
                    on_repeat(error)
            else:
                self.routing.succeeded(route)
                return answer
            finally:
                self.routing.watchdog.forget(route)
            await self.routing.pause(route, pause)


class Outcome[T]:
    """The future result of a publish or settlement: await it, call `result()`, or ignore it."""

    __slots__ = ("_core", "_error", "_is_done", "_value", "_waiting")

    def __init__(self, core: Core) -> None:
        self._core = core
        self._is_done = False
        self._value: T | None = None
        self._error: MillraceError | None = None
        self._waiting: list[concurrent.futures.Future[T]] | None = None

    def done(self) -> bool:
        """Whether the result is known."""
        return self._is_done

    def result(self, timeout: float | None = None) -> T:
        """Blocks until the result is known."""
        return self._future().result(timeout)

    def __await__(self) -> Generator[Any, None, T]:
        return asyncio.wrap_future(self._future()).__await__()

    def _future(self) -> concurrent.futures.Future[T]:
        future: concurrent.futures.Future[T] = concurrent.futures.Future()
        if self._is_done:
            self._tell(future)
        else:
            self._core.call_soon(self._attach, future)
        return future

    # The next methods run on the client's thread.

    def _attach(self, future: concurrent.futures.Future[T]) -> None:
        if self._is_done:
            self._tell(future)
        elif self._waiting is None:
            self._waiting = [future]
        else:
            self._waiting.append(future)

    def _tell(self, future: concurrent.futures.Future[T]) -> None:
        if not future.set_running_or_notify_cancel():
            return
        if self._error is not None:
            future.set_exception(self._error)
        else:
            future.set_result(self._value)  # type: ignore[arg-type]

    def decide(self, value: T | None, error: MillraceError | None = None) -> None:
        """Sets the result. Further calls have no effect."""
        self._value, self._error, self._is_done = value, error, True
        waiting, self._waiting = self._waiting, None
        for future in waiting or ():
            self._tell(future)


class TracedOutcome[T](Outcome[T]):
    """An outcome that ends a span before it tells its result."""

    __slots__ = ("_end_span",)

    def __init__(self, core: Core, end_span: Callable[[MillraceError | None], None]) -> None:
        super().__init__(core)
        self._end_span = end_span

    def decide(self, value: T | None, error: MillraceError | None = None) -> None:
        if not self._is_done:
            self._end_span(error)
        super().decide(value, error)


def _drop_late_events(loop: Any) -> None:
    """Lets a loop ignore the events of gRPC that come after its end.

    Nobody can wait for the last event of a cancelled call. Any other loop that uses gRPC may get
    it, and would log an error when it passes it on.
    """
    schedule = loop.call_soon_threadsafe

    def schedule_or_drop(callback: Callable[..., object], *arguments: Any, **named: Any) -> Any:
        try:
            return schedule(callback, *arguments, **named)
        except RuntimeError:
            if not str(getattr(callback, "__module__", "")).startswith("grpc."):
                raise
            return None

    loop.call_soon_threadsafe = schedule_or_drop


def _run(loop: asyncio.AbstractEventLoop) -> None:
    asyncio.set_event_loop(loop)
    try:
        loop.run_forever()
    finally:
        loop.close()
