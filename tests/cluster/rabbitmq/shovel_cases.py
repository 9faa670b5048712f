"""RabbitMQ's own shovel moves messages to Millrace, as in docs/guides/migrating-rabbitmq.md."""

from typing import Any

from cases import CONTROL, TESTED, connect, http, name, run_functions, same, take, until
from pika import BasicProperties

COUNT = 300


def properties(number: int) -> Any:
    headers = {"number": number, "nested": {"list": [1, "two", True]}}
    return BasicProperties(
        "text/plain", None, headers, 2, 3, f"c-{number}", "replies", None, f"m-{number}", 1000
    )


def shovel(source: str, settings: dict[str, str]) -> None:
    value = {
        "src-uri": f"amqp://{CONTROL}",
        "src-queue": source,
        "dest-uri": f"amqp://guest:guest@{TESTED}",
        "ack-mode": "on-confirm",
    }
    path = f"parameters/shovel/%2F/{source}"
    same(http(path, "PUT", {"value": value | settings}, CONTROL), (201, None))


def filled(arguments: dict[str, object]) -> tuple[Any, str]:
    old, queue = connect(CONTROL), name()
    old.queue_declare(queue, durable=True, arguments=arguments)
    for number in range(COUNT):
        old.basic_publish("", queue, str(number), properties(number))
    return old, queue


def arrives(old: Any, source: str, queue: str) -> None:
    new = connect()
    for number in range(COUNT):
        found, body = take(new, queue)
        same((body, vars(found)), (b"%d" % number, vars(properties(number))))
    until("an empty source", lambda: not old.queue_declare(source, True).method.message_count)
    same(new.queue_declare(queue, True).method.message_count, 0)


def a_backlog_and_later_messages_arrive_in_order_with_their_properties() -> None:
    old, queue = filled({})
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": name()}
    connect().queue_declare(queue, durable=True, arguments=arguments)
    shovel(queue, {"dest-queue": queue})
    arrives(old, queue, queue)
    old.basic_publish("", queue, "later")
    same(take(connect(), queue)[1], b"later")


def a_quorum_queue_moves_through_an_exchange_and_its_shovel_ends() -> None:
    old, source = filled({"x-queue-type": "quorum"})
    new, queue = connect(), name()
    new.queue_declare(queue, durable=True)
    new.queue_bind(queue, "amq.direct", queue)
    ending = {"src-delete-after": "queue-length"}
    shovel(source, {"dest-exchange": "amq.direct", "dest-exchange-key": queue} | ending)
    arrives(old, source, queue)
    until("the end", lambda: http(f"parameters/shovel/%2F/{source}", host=CONTROL)[0] == 404)


if __name__ == "__main__":
    run_functions(
        a_backlog_and_later_messages_arrive_in_order_with_their_properties,
        a_quorum_queue_moves_through_an_exchange_and_its_shovel_ends,
    )
