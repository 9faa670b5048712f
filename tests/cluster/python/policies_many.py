"""A policy over 10 000 queues: python3 policies_many.py AMQP,HTTP"""

import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection
from typing import Any

import pika
from amqp_cases import Channel, case, main, name, publish, ready

AMQP, HTTP = map(int, sys.argv[1].split(","))
NAMES = [f"many.{number:05}" for number in range(10_000)]
DECLARERS = 50


def connect() -> Channel:
    channel = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", AMQP)).channel()
    channel.confirm_delivery()
    return channel


def declare(first: int) -> None:
    channel = connect()
    for queue in NAMES[first::DECLARERS]:
        channel.queue_declare(queue, durable=True)
    channel.connection.close()


def put_policy(length: int) -> Any:
    connection = HTTPConnection("127.0.0.1", HTTP)
    policy = {"pattern": "^many", "definition": {"max-length": length}}
    connection.request("PUT", "/api/policies/%2F/many", json.dumps(policy))
    return connection.getresponse().status


@case
def a_client_goes_on_while_a_policy_reaches_all_queues() -> None:
    with ThreadPoolExecutor(DECLARERS) as pool:
        list(pool.map(declare, range(DECLARERS)))
        channel = connect()
        for length, status in [(2, 201), (1, 204)]:
            put, rounds = pool.submit(put_policy, length), list[float]()
            # Queues get the policy in the order of their names.
            while not rounds or ready(channel, NAMES[-1]) != length:
                began = time.monotonic()
                channel.queue_declare(name(), durable=True)
                publish(channel, NAMES[-1], "abc")
                rounds.append(time.monotonic() - began)
                assert sum(rounds) < 300, "the policy does not reach the last queue"
            assert put.result() == status
            print(f"{len(rounds)} rounds in {sum(rounds):.1f} s, the longest {max(rounds):.2f} s")
            assert max(rounds) < max(1, sum(rounds) / 3), rounds


main()
