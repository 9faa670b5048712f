"""The requests that KEDA's scaler and test suites send to the HTTP API."""

from typing import Any
from urllib.parse import quote, quote_plus

from cases import connect, http, name, run_functions, same, take, until
from pika.exceptions import AMQPConnectionError


def matching(pattern: str, size: int = 100) -> Any:
    query = f"page=1&use_regex=true&pagination=false&name={quote_plus(pattern)}&page_size={size}"
    status, page = http(f"queues/%2F?{query}")
    same(status, 200)
    return page


def a_queue_has_ready_and_unacknowledged_messages() -> None:
    channel, queue = connect(), f"{name()} a/b+ü"
    channel.queue_declare(queue, durable=True)
    for _ in range(5):
        channel.basic_publish("", queue, "x")
    channel.basic_get(queue)
    fields = ["name", "vhost", "messages", "messages_ready", "messages_unacknowledged"]

    def figures() -> list[object]:
        found = http(f"queues/%2F/{quote(queue, safe='')}")[1]
        return [found.get(field) for field in fields]

    until("the figures", lambda: figures() == [queue, "/", 5, 4, 1])
    same(http(f"queues/%2F/{name()}")[0], 404)


def a_regular_expression_selects_queues_in_pages() -> None:
    channel, prefix = connect(), name()
    for suffix in ("a", "b", "c", "cc"):
        channel.queue_declare(f"{prefix}.{suffix}", durable=True)
        channel.basic_publish("", f"{prefix}.{suffix}", "x")
    pattern = f"^{prefix.upper()}\\.[a-c]$"
    until("the sum", lambda: [it.get("messages") for it in matching(pattern)["items"]] == [1] * 3)
    counts = ["page_count", "item_count", "filtered_count"]
    for text, size, expected in [
        (pattern, 3, [1, 3, 3]),
        (pattern, 2, [2, 2, 3]),
        ("^$", 2, [0] * 3),
    ]:
        page = matching(text, size)
        same([page[count] for count in counts], expected)
    second = http(f"queues/%2F?page=2&page_size=3&name={prefix}&sort=name&columns=name")[1]
    same(second["items"], [{"name": f"{prefix}.cc"}])
    same(http("queues/%2F?page=9999")[0], 400)


def rates_rise_with_traffic_and_fall_without() -> None:
    channel, queue = connect(), name()
    channel.queue_declare(queue, durable=True)

    def rates() -> list[float]:
        stats = http(f"queues/%2F/{queue}")[1].get("message_stats", {})
        return [stats.get(f"{it}_details", {}).get("rate", 0) for it in ("publish", "deliver_get")]

    def has_rates() -> bool:
        channel.basic_publish("", queue, "x")
        take(channel, queue)
        return all(rates())

    until("rates", has_rates)
    until("no rates", lambda: not any(rates()))


def exchanges_and_bindings_are_listed() -> None:
    channel, exchange, queue = connect(), name(), name()
    channel.exchange_declare(
        exchange, "headers", durable=True, arguments={"alternate-exchange": "x"}
    )
    channel.queue_declare(queue, durable=True)
    arguments = {"x-match": "any", "size": 3, "kind": "pdf"}
    channel.queue_bind(queue, exchange, "key", arguments)
    found = http(f"exchanges/%2F/{exchange}?columns=type,internal,arguments")[1]
    same(found, {"type": "headers", "internal": False, "arguments": {"alternate-exchange": "x"}})
    assert {exchange, "amq.topic"} <= {it["name"] for it in http("exchanges")[1]}

    fields = ["source", "destination_type", "routing_key", "arguments"]
    made, implicit = [exchange, "queue", "key", arguments], ["", "queue", queue, {}]
    for path, expected in [
        (f"queues/%2F/{queue}/bindings", [implicit, made]),
        (f"exchanges/%2F/{exchange}/bindings/source", [made]),
        ("bindings/%2F", [implicit, made]),
    ]:
        own = [it for it in http(path)[1] if it["destination"] == queue]
        same([[it[field] for field in fields] for it in own], expected)


def a_connection_is_found_by_its_name_and_closed() -> None:
    title = name()
    channel = connect(client_properties={"connection_name": title})

    def listed() -> list[str]:
        named = ((it["name"], it.get("client_properties", {})) for it in http("connections/")[1])
        return [key for key, given in named if given.get("connection_name") == title]

    def is_closed() -> bool:
        try:
            channel.connection.process_data_events(0)
        except AMQPConnectionError:
            return True
        return False

    path = f"connections/{quote(until('the connection', listed)[0])}"
    same(http(path)[1]["peer_host"], "127.0.0.1")
    same(http(path, "DELETE")[0], 204)
    until("the close", is_closed)
    until("the end", lambda: not listed())
    same(http(path)[0], 404)


def the_overview_and_the_user_are_told() -> None:
    connect().queue_declare(name(), durable=True)
    same(http("whoami")[1]["name"], "guest")
    until("the totals", lambda: http("overview")[1]["object_totals"]["queues"] > 0)


if __name__ == "__main__":
    run_functions(
        a_queue_has_ready_and_unacknowledged_messages,
        a_regular_expression_selects_queues_in_pages,
        rates_rise_with_traffic_and_fall_without,
        exchanges_and_bindings_are_listed,
        a_connection_is_found_by_its_name_and_closed,
        the_overview_and_the_user_are_told,
    )
