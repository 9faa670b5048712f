"""What the programs of this folder share. They print their results as run.py reads them."""

import base64
import json
import sys
import time
import traceback
import urllib.error
import urllib.request
import uuid
from collections.abc import Callable
from typing import Any

import pika

# The broker under test, and a RabbitMQ beside it.
TESTED, CONTROL = "127.0.0.1", "127.0.0.9"
LIMIT_SECONDS = 120


def run(cases: dict[str, Callable[[], None]]) -> None:
    for title, function in cases.items():
        try:
            function()
            print(f"ok {title}", flush=True)
        except Exception:
            traceback.print_exc(file=sys.stdout)
            print(f"FAILED {title}", flush=True)
    print("done", flush=True)


def run_functions(*functions: Callable[[], None]) -> None:
    run({function.__name__: function for function in functions})


def until[T](what: str, attempt: Callable[[], T | None], seconds: int = LIMIT_SECONDS) -> T:
    """Repeats an attempt until its result is true."""
    end = time.monotonic() + seconds
    while not (result := attempt()):
        assert time.monotonic() < end, f"waited in vain for {what}"
        time.sleep(0.1)
    return result


def same(found: object, expected: object) -> None:
    assert found == expected, f"found {found!r}, expected {expected!r}"


def name() -> str:
    return f"case-{uuid.uuid4().hex[:8]}"


def connect(host: str = TESTED, **options: Any) -> Any:
    """A channel with confirms, on a connection of its own."""
    parameters = pika.ConnectionParameters(
        host, heartbeat=0, stack_timeout=LIMIT_SECONDS, **options
    )
    channel = pika.BlockingConnection(parameters).channel()
    channel.confirm_delivery()
    return channel


def take(channel: Any, queue: str) -> tuple[Any, bytes]:
    """The properties and the body of the next message."""
    found = until("a message", lambda: (it := channel.basic_get(queue, True))[0] and it)
    return found[1], found[2]


def http(
    path: str, method: str = "GET", body: object = None, host: str = TESTED
) -> tuple[int, Any]:
    login = base64.b64encode(b"guest:guest").decode()
    headers = {"Authorization": f"Basic {login}", "Content-Type": "application/json"}
    content = None if body is None else json.dumps(body).encode()
    url = f"http://{host}:15672/api/{path}"
    try:
        reply = urllib.request.urlopen(urllib.request.Request(url, content, headers, method=method))
    except urllib.error.HTTPError as error:
        reply = error
    return reply.status, json.loads(reply.read() or "null")
