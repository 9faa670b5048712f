"""A worker over the plain gRPC protocol: takes messages from a queue, one at a time, and handles them.

Usage: worker.py HOST:PORT queue/NAMESPACE/NAME

Run as many of them as you like: each message goes to one. SIGTERM and Ctrl-C end a worker once it has
finished the message in hand, or after a few attempts if no broker answers.
"""

import json
import signal
import sys
import threading
import time

import grpc

from millrace.v1 import consumer_pb2 as api
from millrace.v1.consumer_pb2_grpc import ConsumerStub

stopping = threading.Event()


class Reject(Exception):
    """The message can never be handled: it becomes a dead letter at once."""


def handle(payload):
    """Your work. Returning accepts the message; any exception but Reject has it tried again later."""
    try:
        order = json.loads(payload)
    except ValueError as error:
        raise Reject(f"no JSON: {error}") from error
    print("handled order", order["id"], flush=True)


def call(method, request):
    """Repeats a call until a broker has taken it. Repeating is safe for all calls of a worker."""
    attempts_left = 5  # counts only once the worker is asked to stop
    while True:
        try:
            return method(request, timeout=30)
        except grpc.RpcError as error:
            passing = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)
            if error.code() not in passing:
                raise
            if stopping.is_set():
                attempts_left -= 1
                if attempts_left == 0:  # an unsettled message is delivered again after its lease
                    sys.exit(f"giving up: {error.details()}")
            print("trying again:", error.details(), file=sys.stderr, flush=True)
            time.sleep(1)


def settle(consumer, queue, delivery, outcome, note=""):
    settlement = api.Settlement(tags=[delivery.tag], outcome=outcome, note=note[:250])
    answer = call(consumer.Settle, api.SettleRequest(address=queue, settlements=[settlement]))
    for refused in answer.refused:  # the lease was over: another worker may have the message
        print("not settled:", refused.error.message, file=sys.stderr, flush=True)


def extend(consumer, queue, delivery, done):
    """Keeps the message for this worker for as long as the work takes."""
    while not done.wait(delivery.lease.ToTimedelta().total_seconds() / 3):
        settle(consumer, queue, delivery, api.Settlement.EXTEND)


def work(consumer, queue, delivery):
    done = threading.Event()
    extending = threading.Thread(target=extend, args=(consumer, queue, delivery, done))
    extending.start()
    outcome, note = api.Settlement.ACCEPT, ""
    try:
        handle(delivery.message.payload)
    except Reject as error:
        outcome, note = api.Settlement.REJECT, str(error)
    except Exception as error:
        outcome, note = api.Settlement.RETRY, repr(error)
    finally:
        done.set()
        extending.join()
    settle(consumer, queue, delivery, outcome, note)


def main(server, queue):
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: stopping.set())
    options = [
        ("grpc.max_receive_message_length", 20 << 20),  # a message may have 16 MiB, gRPC's default is 4
        ("grpc.keepalive_time_ms", 10_000),  # notices a machine that has vanished
    ]
    with grpc.insecure_channel(server, options) as channel:
        consumer = ConsumerStub(channel)
        request = api.ReceiveRequest(address=queue, messages_max=1)
        request.wait.FromSeconds(5)
        while not stopping.is_set():
            for delivery in call(consumer.Receive, request).deliveries:
                work(consumer, queue, delivery)


if __name__ == "__main__":
    main(*sys.argv[1:])
