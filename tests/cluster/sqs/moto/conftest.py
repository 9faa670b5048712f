"""Gives Moto's tests a broker without queues, and marks the tests that must fail."""

import os
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import boto3
import pytest

START_SECONDS_MAX = 60
# Moto's account id is in the URLs and ARNs that the tests expect, so it is the namespace.
ACCOUNT = "123456789012"


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Reads differences.txt, where names of tests are indented below their reason."""
    reasons, reason = {}, ""
    for line in Path(__file__).with_name("differences.txt").read_text().splitlines():
        if line.startswith(" "):
            reasons[line.strip()] = reason
        else:
            reason = line
    for item in items:
        if item.name in reasons:
            reason = reasons[item.name]
            must_fail = not reason.startswith("Sometimes")
            item.add_marker(pytest.mark.xfail(reason=reason, strict=must_fail))


@pytest.fixture(scope="session")
def millrace() -> Iterator[Any]:
    """Runs the broker, and yields a client for it."""
    with tempfile.TemporaryDirectory() as data:
        ready = Path(data, "ready")
        command = [os.environ["MILLRACE_BIN"], "serve", "--sqs-listen=127.0.0.1:5000"]
        command += [f"--sqs-namespace={ACCOUNT}", f"--data-dir={data}/d", f"--ready-file={ready}"]
        with subprocess.Popen(command, stderr=subprocess.DEVNULL) as broker:
            try:
                until = time.monotonic() + START_SECONDS_MAX
                while not ready.exists():
                    assert broker.poll() is None, "the broker has ended"
                    assert time.monotonic() < until, "the broker is not ready"
                    time.sleep(0.05)
                yield boto3.Session().client("sqs", region_name="us-east-1")
            finally:
                broker.kill()


@pytest.fixture(scope="session")
def topics() -> Any:
    """A client for SNS."""
    return boto3.Session().client("sns", region_name="us-east-1")


@pytest.fixture(autouse=True)
def no_queues(millrace: Any, topics: Any) -> None:
    """Deletes the queues and topics of earlier tests."""
    for arn in topics.get_paginator("list_topics").paginate().search("Topics[].TopicArn"):
        topics.delete_topic(TopicArn=arn)
    for url in millrace.list_queues().get("QueueUrls", []):
        millrace.delete_queue(QueueUrl=url)


@pytest.fixture
def account_id() -> str:
    """Stands in for Moto's fixture, which would ask AWS STS."""
    return ACCOUNT
