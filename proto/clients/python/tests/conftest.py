import logging
import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from broker import Advertised, Broker, Cluster


@pytest.fixture
def broker(tmp_path: Path) -> Iterator[Broker]:
    if "MILLRACE_BIN" not in os.environ:
        pytest.skip("MILLRACE_BIN names no broker")
    started = Broker(tmp_path)
    started.start()
    yield started
    started.kill()


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Callable[[Advertised], Cluster]]:
    if "MILLRACE_BIN" not in os.environ:
        pytest.skip("MILLRACE_BIN names no broker")
    started: list[Cluster] = []

    def start(advertise: Advertised) -> Cluster:
        started.append(Cluster(tmp_path, advertise))
        return started[0]

    yield start
    for one in started:
        one.kill()


@pytest.fixture(autouse=True)
def _event_loops(caplog: pytest.LogCaptureFixture) -> Iterator[None]:
    """Fails if an event loop complains, such as about events after its end."""
    yield
    records = caplog.get_records("call")
    assert not [one for one in records if one.name == "asyncio" and one.levelno >= logging.ERROR]
