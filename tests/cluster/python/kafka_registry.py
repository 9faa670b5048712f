"""Runs the guide to schema registries: python3 kafka_registry.py BINARY PYTHON_WITH_KARAPACE

This interpreter needs confluent-kafka[avro]. The settings and the program come from the guide.
"""

import html
import json
import os
import re
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from confluent_kafka import Producer

GUIDE = Path(__file__).parents[3] / "docs/guides/schema-registry.md"
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def free_port() -> str:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return str(server.getsockname()[1])


KAFKA_PORT, REGISTRY_PORT = free_port(), free_port()
KAFKA, UI = f"127.0.0.1:{KAFKA_PORT}", f"127.0.0.1:{free_port()}"
REGISTRY = f"http://127.0.0.1:{REGISTRY_PORT}"


def block(language: str) -> str:
    text = GUIDE.read_text().split(f"```{language}\n")[1].split("```")[0]
    return re.sub("9092|8081", lambda it: KAFKA_PORT if it[0] == "9092" else REGISTRY_PORT, text)


def wait_for(url: str, wanted: str) -> None:
    until, found = time.monotonic() + 120, ""
    while wanted not in found:
        assert time.monotonic() < until, f"{url} lacks {wanted}: {found}"
        time.sleep(0.2)
        with suppress(OSError), HTTP.open(url, timeout=10) as reply:
            found = html.unescape(reply.read().decode())


@contextmanager
def running(directory: str) -> Iterator[None]:
    """Runs a broker and Karapace, and kills both."""
    serve = [sys.argv[1], "serve", f"--data-dir={directory}", "--shards=2"]
    serve += [f"--{it}listen=127.0.0.1:0" for it in ["", "control-", "metrics-"]]
    serve += [f"--kafka-listen={KAFKA}", f"--ui-listen={UI}", f"--ui-schema-registry={REGISTRY}"]
    settings = dict(line.split("=") for line in block("properties").split())
    with (
        subprocess.Popen(serve) as broker,
        subprocess.Popen([sys.argv[2], "-m", "karapace"], env=os.environ | settings) as registry,
    ):
        try:
            wait_for(f"{REGISTRY}/master_available", "true")
            yield
        finally:
            registry.kill()
            broker.kill()


def register(subject: str, schema: str, imports: list[str]) -> int:
    references = [{"name": it, "subject": it, "version": 1} for it in imports]
    text = f'syntax = "proto3"; {schema}'
    body = json.dumps({"schemaType": "PROTOBUF", "schema": text, "references": references})
    url, headers = f"{REGISTRY}/subjects/{subject}/versions", {"content-type": "application/json"}
    with HTTP.open(urllib.request.Request(url, body.encode(), headers)) as reply:
        return int(json.load(reply)["id"])


def main(directory: str) -> None:
    with running(directory):
        printed = subprocess.check_output([sys.executable, "-c", block("python")], text=True)
        assert printed == "{'item': 'kettle'}\n", printed
        register("item.proto", "message Item { string name = 1; }", [])
        cart = register("cart", 'import "item.proto"; message C { Item i = 1; }', ["item.proto"])
        producer = Producer({"bootstrap.servers": KAFKA})
        producer.produce("orders", cart.to_bytes(5) + b"\0\x0a\x05\x0a\x03mug")
        assert producer.flush(60) == 0
    with running(directory):
        page = f"http://{UI}/message?address=topic/default/orders&partition=0&offset="
        wait_for(page + "0", '"item": "kettle"')
        wait_for(page + "1", '"name": "mug"')
    print("all good")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as data:
        main(data)
