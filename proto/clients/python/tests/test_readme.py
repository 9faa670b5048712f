"""Runs the examples of the README. Its first one, the worker, runs with the ten tasks."""

import asyncio
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from broker import Broker

from millrace_client import sync

CERTIFICATE = (
    "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=broker "
    "-keyout tls.key -out ca.crt -addext subjectAltName=IP:127.0.0.1"
)
ACCESS = """
users: [{name: billing, tokenFile: token}]
rights:
- users: [billing]
  verbs: [publish, consume, manage]
  queues: [default/*]
  topics: [default/*]
  consumerGroups: [default/*]
"""


def test_the_examples_work_with_tls_and_a_token(
    broker: Broker, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    broker.kill()
    subprocess.run(CERTIFICATE.split(), cwd=tmp_path, check=True)
    (tmp_path / "access.yaml").write_text(ACCESS)
    (tmp_path / "token").write_text("0123456789abcdef" * 4)
    monkeypatch.setenv("MILLRACE_TOKEN_FILE", str(tmp_path / "token"))
    files = {"auth": "access.yaml", "tls-certificate": "ca.crt", "tls-key": "tls.key"}
    broker.options = [f"--{flag}={tmp_path / name}" for flag, name in files.items()]
    broker.start()

    printed: list[tuple[object, ...]] = []
    has_printed = asyncio.Event()

    def record(*words: object) -> None:
        printed.append(words)
        has_printed.set()

    readme = (Path(__file__).parent.parent / "README.md").read_text()
    examples: dict[str, Any] = {"print": record}
    for block in re.findall(r"```python\n(.*?)```", readme, re.DOTALL)[1:]:
        exec(block, examples)

    async def story() -> None:
        url = broker.url.replace("http:", "https:")
        async with examples["connect_securely"](url, tmp_path) as client:
            assert not await examples["send_invoice"](client)
            assert await examples["send_invoice"](client)
            assert await examples["schedule_and_cancel"](client)
            await client.publish("queue/billing", b"9 XYZ")
            await client.work("queue/billing", examples["convert"], until=has_printed)
            has_printed.clear()
            await client.publish("topic/orders", b"7 EUR")
            await examples["audit"](client, has_printed)

    asyncio.run(asyncio.wait_for(story(), 60))
    assert printed == [("giving up after", 2, "failures"), ("saw", "7 EUR")]


def test_the_worker_of_the_guide_on_transactions_commits(broker: Broker) -> None:
    guide = Path(__file__).parents[4] / "docs/guides/transactions.md"
    (program,) = re.findall(r"```python\n(.*?)```", guide.read_text(), re.DOTALL)
    program = program.replace("queue/payments", "queue/patient").replace("invoices", "billing")
    environment = {**os.environ, "MILLRACE_SERVER": broker.url}
    with (
        sync.Client(broker.url) as client,
        subprocess.Popen([sys.executable, "-c", program], env=environment) as worker,
    ):
        try:
            client.publish("queue/patient", "5 EUR")
            invoices = [it.payload for it in client.consume("queue/billing", limit=1, wait=60)]
        finally:
            worker.terminate()
    assert (invoices, worker.returncode) == ([b"invoice for 5 EUR"], 0)
