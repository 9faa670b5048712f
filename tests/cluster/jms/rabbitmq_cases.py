"""Cases for RabbitMQ's client of AMQP 1.0, which declares through /management: PORT,..."""

import sys
from typing import Any
from urllib.parse import urlencode

import rabbitmq_amqp_python_client as rabbit
from rabbitmq_amqp_python_client.qpid.proton.utils import SendException

QUEUE, DEAD = "orders / größer", "failed"
ACCEPTED, RELEASED = rabbit.OutcomeState.ACCEPTED, rabbit.OutcomeState.RELEASED


class TakenError(Exception):
    """Ends the consumer's loop."""


class Rejecter(rabbit.AMQPMessagingHandler):  # type: ignore[misc]
    def on_amqp_message(self, event: Any) -> None:
        self.delivery_context.discard(event)
        raise TakenError(event.message)


def connect(port: str) -> Any:
    connection = rabbit.Environment(f"amqp://guest:guest@127.0.0.1:{port}/default").connection()
    connection.dial()
    return connection


def reject_next(queue: str) -> Any:
    other = connect(ports[-1])
    try:
        other.consumer(rabbit.AddressHelper.queue_address(queue), Rejecter()).run()
    except TakenError as taken:
        other.close()
        return taken.args[0]
    raise AssertionError(f"{queue} has no message")


def publish(exchange: str, key: str, **properties: object) -> Any:
    message = rabbit.Message(body=b"hello", application_properties=properties)
    message.address = rabbit.AddressHelper.exchange_address(exchange, key)
    try:
        return publisher.publish(message).remote_state
    except SendException as error:
        return error.state


def request(method: str, path: str, status: int, body: object = None) -> Any:
    """The client raises an error for any other status."""
    return management.request(body, path, method, [status]).body


def queues_and_exchanges() -> None:
    management.declare_exchange(rabbit.ExchangeSpecification("shop"))
    management.declare_queue(rabbit.ClassicQueueSpecification(DEAD))
    management.bind(rabbit.ExchangeToQueueBindingSpecification("amq.fanout", DEAD, ""))
    orders = rabbit.QuorumQueueSpecification(QUEUE, max_len=9, dead_letter_exchange="amq.fanout")
    for _ in range(2):
        management.declare_queue(orders)
    binding = management.bind(rabbit.ExchangeToQueueBindingSpecification("shop", QUEUE, "a b"))
    assert [publish("shop", "a b"), publish("shop", "other")] == [ACCEPTED, RELEASED]
    info = management.queue_info(QUEUE)
    assert (info.name, info.message_count, info.arguments["x-max-length"]) == (QUEUE, 1, 9), info

    message = reject_next(QUEUE)
    assert bytes(message.body) == b"hello"
    assert [message.annotations[it] for it in ("x-exchange", "x-routing-key")] == ["shop", "a b"]
    (death,) = reject_next(DEAD).annotations["x-opt-deaths"].elements
    assert (death["queue"], death["reason"], death["count"]) == (QUEUE, "rejected", 1), death

    publish("shop", "a b")
    assert management.purge_queue(QUEUE) == 1
    management.unbind(binding)
    assert publish("shop", "a b") == RELEASED


def bindings_with_arguments() -> None:
    management.bind(rabbit.ExchangeToExchangeBindingSpecification("shop", "amq.headers", "h"))
    for mode in ({}, {"x-match": "all"}, {"x-match": "any"}):
        arguments = {"colour": "red", "size": 7, **mode}
        binding = {"source": "amq.headers", "destination_queue": QUEUE, "binding_key": ""}
        request("POST", "/bindings", 204, {**binding, "arguments": arguments})
        assert publish("shop", "h", colour="red", size=7) == ACCEPTED
        query = urlencode({"src": "amq.headers", "dstq": QUEUE, "key": ""})
        listed = request("GET", f"/bindings?{query}", 200)
        (location,) = [it["location"] for it in listed if it["arguments"] == arguments]
        request("DELETE", location, 204)
        assert publish("shop", "h", colour="red", size=7) == RELEASED


def refusals() -> None:
    assert "absent" in request("GET", "/queues/absent", 404)
    assert "colour" in request("PUT", "/queues/q", 400, {"colour": "red"})
    assert "durable" in request("PUT", "/queues/q", 400, {"durable": "yes"})
    assert "stream" in request("PUT", "/queues/q", 400, {"arguments": {"x-queue-type": "stream"}})
    assert "reserved" in request("PUT", "/queues/amq.q", 403, {"durable": True})
    assert "/users" in request("GET", "/users", 400)
    try:
        management.declare_queue(rabbit.QuorumQueueSpecification(QUEUE, max_len=10))
    except rabbit.ValidationCodeException as error:
        assert "Precondition" in str(error), error
    else:
        raise AssertionError("a queue was declared with other arguments")


def deletions() -> None:
    management.delete_queue(DEAD)
    request("GET", f"/queues/{DEAD}", 404)
    management.delete_exchange("shop")
    request("POST", "/bindings", 404, {"source": "shop", "destination_queue": QUEUE})
    management.delete_queue(QUEUE)


ports = sys.argv[1].split(",")
client = connect(ports[0])
management, publisher = client.management(), client.publisher()
queues_and_exchanges()
bindings_with_arguments()
refusals()
management.refresh_token("guest")
deletions()
client.close()
