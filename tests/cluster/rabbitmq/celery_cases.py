"""A Celery application, with its workers as processes of their own."""

import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from cases import LIMIT_SECONDS, TESTED, name, run_functions, same, until
from celery import Celery

app = Celery("celery_cases", broker=f"amqp://guest:guest@{TESTED}//", backend="rpc://")
app.conf.update(
    task_acks_late=True,
    worker_prefetch_multiplier=1,
    broker_transport_options={"confirm_publish": True},
)


def fails_twice(task: Any) -> int:
    if task.request.retries < 2:
        raise task.retry(countdown=0.5)
    return int(task.request.retries)


def tells_time() -> float:
    return time.time()


def hangs_once(path: str) -> str:
    if not Path(path).exists():
        Path(path).touch()
        time.sleep(10 * LIMIT_SECONDS)
    return "second"


FAILS_TWICE = app.task(bind=True, name="fails_twice")(fails_twice)
TELLS_TIME = app.task(name="tells_time")(tells_time)
HANGS_ONCE = app.task(name="hangs_once")(hangs_once)


@contextmanager
def worker(queue: str) -> Iterator[None]:
    """A worker with one process for tasks. At the end, both are killed."""
    options = f"-A celery_cases worker -c 1 -Q {queue} -n {name()}@tests --loglevel warning"
    command = [sys.executable, "-m", "celery", *options.split()]
    process = subprocess.Popen(command, cwd=Path(__file__).parent, start_new_session=True)
    try:
        yield
    finally:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def a_task_is_retried_and_its_worker_answers_a_ping() -> None:
    queue = name()
    with worker(queue):
        same(FAILS_TWICE.apply_async(queue=queue).get(LIMIT_SECONDS), 2)
        until("a pong", lambda: app.control.ping(limit=1))


def waiting_tasks_keep_their_countdown_and_block_no_other() -> None:
    queue = name()
    with worker(queue):
        for _ in range(5):
            TELLS_TIME.apply_async(queue=queue, countdown=10 * LIMIT_SECONDS)
        TELLS_TIME.apply_async(queue=queue).get(LIMIT_SECONDS)
        sent = time.time()
        assert TELLS_TIME.apply_async(queue=queue, countdown=2).get(LIMIT_SECONDS) >= sent + 1.9


def the_tasks_of_a_killed_worker_go_to_the_next() -> None:
    queue = name()
    with tempfile.TemporaryDirectory() as directory:
        mark = Path(directory, "began")
        with worker(queue):
            waiting = TELLS_TIME.apply_async(queue=queue, countdown=15)
            running = HANGS_ONCE.apply_async((str(mark),), queue=queue)
            until("the task to begin", mark.exists)
            retried = FAILS_TWICE.apply_async(queue=queue)
        with worker(queue):
            same([running.get(LIMIT_SECONDS), retried.get(LIMIT_SECONDS)], ["second", 2])
            waiting.get(LIMIT_SECONDS)


if __name__ == "__main__":
    run_functions(
        a_task_is_retried_and_its_worker_answers_a_ping,
        waiting_tasks_keep_their_countdown_and_block_no_other,
        the_tasks_of_a_killed_worker_go_to_the_next,
    )
