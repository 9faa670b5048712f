"""Streams, and what frameworks declare at their start. Runs like amqp_cases.py.

Every case passes with RabbitMQ 4.2, too.
"""

from datetime import UTC, datetime

from amqp_cases import (
    Channel,
    Delivery,
    case,
    connect,
    consume,
    exists,
    main,
    name,
    publish,
    queue,
    ready,
    refused,
    until,
)
from pika import BasicProperties as Properties

STREAM = {"x-queue-type": "stream"}


def stream(bodies: str) -> tuple[Channel, str]:
    """A new stream, and the channel at another node that has published to it."""
    channel = connect()
    channel.confirm_delivery()
    made = queue(connect(), queue_type="stream", max_age="7D")
    publish(channel, made, bodies)
    return channel, made


def read(channel: Channel, of: str, start: object, prefetch: int = 10) -> list[Delivery]:
    channel.basic_qos(prefetch_count=prefetch)
    return consume(channel, of, arguments={"x-stream-offset": start})


def text(got: list[Delivery]) -> str:
    return b"".join(it[2] for it in got).decode()


@case
def each_consumer_starts_where_it_asks() -> None:
    (writer, log), channel = stream("abc"), connect()
    starts: dict[object, str] = {"first": "abcd", "last": "cd", "next": "d", 1: "bcd", -1: "abcd"}
    starts |= {"1h": "abcd", datetime(2020, 1, 1, tzinfo=UTC): "abcd"}
    got = {start: read(channel, log, start) for start in starts}
    publish(writer, log, "d")
    until(lambda: all(text(it).endswith("d") for it in got.values()), channel)
    assert {start: text(it) for start, it in got.items()} == starts
    method, properties, _ = got[1][0]
    assert (method.exchange, method.routing_key) == ("", log)
    assert properties.headers == {"x-stream-offset": 1}
    until(lambda: ready(channel, log) == 4, channel)


@case
def an_offset_in_the_future_is_waited_for() -> None:
    (writer, log), channel = stream("a"), connect()
    got = read(channel, log, 3)
    publish(writer, log, "bcde")
    until(lambda: text(got).endswith("e"), channel)
    assert text(got) == "de"


@case
def acks_and_nacks_only_make_room() -> None:
    (_, log), channel = stream("abc"), connect()
    got = read(channel, log, "first", prefetch=1)
    until(lambda: text(got) == "a", channel)
    channel.basic_nack(1)
    until(lambda: text(got) == "ab", channel)
    channel.tx_select()
    channel.basic_ack(2)
    channel.tx_commit()
    until(lambda: text(got) == "abc", channel)
    channel.basic_ack(3)
    publish(channel, log, "d")
    channel.tx_commit()
    until(lambda: text(got) == "abcd", channel)


@case
def a_filter_skips_messages_and_loses_none_at_a_full_window() -> None:
    channel, log = stream("")
    for body, value in zip("abcd", "xyxx", strict=True):
        channel.basic_publish("", log, body, Properties(headers={"x-stream-filter-value": value}))
    channel.basic_qos(prefetch_count=2)
    got = consume(channel, log, arguments={"x-stream-offset": 0, "x-stream-filter": ["x"]})
    until(lambda: text(got) == "ac", channel)
    channel.basic_ack(2, multiple=True)
    until(lambda: text(got) == "acd", channel)


@case
def a_stream_refuses_what_only_queues_have() -> None:
    channel, log = stream("")
    channel.queue_declare(log, durable=True, arguments=STREAM | {"x-max-age": "7D"})
    for to, arguments, words in [
        (log, {"x-max-age": "7D"}, "inequivalent arg 'x-queue-type'"),
        (queue(channel), STREAM, "inequivalent arg 'x-queue-type'"),
        (log, STREAM | {"x-max-age": "1D"}, "inequivalent arg 'x-max-age'"),
        (name(), STREAM | {"x-max-age": "0s"}, "invalid arg 'x-max-age'"),
        (name(), STREAM | {"x-overflow": "drop-head"}, "invalid arg 'x-overflow'"),
    ]:
        with refused(channel, 406, words) as other:
            other.queue_declare(to, durable=True, arguments=arguments)
    with refused(channel, 406, "invalid property 'non-durable'") as other:
        other.queue_declare(name(), arguments=STREAM)
    with refused(channel, 406, "consumer prefetch count is not set") as other:
        consume(other, log)
    with refused(connect(), 540, "basic.get not supported") as other:
        other.basic_get(log)
    with refused(connect(), 540, "queue.purge not supported") as other:
        other.queue_purge(log)


@case
def deleting_a_stream_cancels_its_consumers() -> None:
    (writer, log), channel = stream("a"), connect()
    got = read(channel, log, "first")
    until(lambda: got, channel)
    writer.queue_delete(log)
    until(lambda: not channel.consumer_tags and not exists(log), channel)


@case
def dead_letters_reach_a_stream_through_the_default_exchange() -> None:
    channel, (_, early), late, beside = connect(), stream(""), name(), name()
    channel.exchange_declare(beside, "fanout")
    for log in [early, late, beside]:
        dying = queue(channel, dead_letter_exchange="", dead_letter_routing_key=log, message_ttl=1)
        channel.queue_declare(log, durable=True, arguments=STREAM)
        publish(channel, dying, "ab")
    got = [read(channel, log, "first") for log in [early, late, beside]]
    until(lambda: [text(it) for it in got] == ["ab"] * 3, channel)
    method, properties, _ = got[0][0]
    assert (method.exchange, method.routing_key) == ("", early)
    assert properties.headers["x-death"][0]["reason"] == "expired"


@case
def masstransit_gives_each_endpoint_an_exchange_of_its_name() -> None:
    channel, event = connect(), f"Shop.Contracts:{name()}"
    channel.exchange_declare(event, "fanout", durable=True)
    channel.basic_qos(prefetch_count=16)
    got = []
    for arguments in [{"x-expires": 60_000}, {"x-queue-type": "quorum"}, STREAM]:
        endpoint = name()
        for _ in range(2):
            channel.exchange_declare(endpoint, "fanout", durable=True)
            channel.exchange_bind(endpoint, event)
            channel.queue_declare(endpoint, durable=True, arguments=arguments)
            channel.queue_bind(endpoint, endpoint, "")
        got.append(consume(channel, endpoint))
    channel.basic_publish(event, "", "a")
    until(lambda: all(got), channel)
    assert [it[0][0].exchange for it in got] == [event] * 3


@case
def nservicebus_checks_the_version_and_delays_through_28_levels() -> None:
    channel, prefix = connect(), name()
    assert int(channel.connection._impl.server_properties["version"].split(".")[0]) >= 4
    channel.exchange_declare(below := prefix, "topic", durable=True)
    endpoint = queue(channel, queue_type="quorum")
    channel.queue_bind(endpoint, below, f"#.{endpoint}")
    for level in range(28):
        own, skipped = f"{prefix}-{level}", "*." * (27 - level)
        arguments = {
            "x-queue-type": "quorum",
            "x-dead-letter-strategy": "at-least-once",
            "x-overflow": "reject-publish",
            "x-message-ttl": 1000 << level,
            "x-dead-letter-exchange": below,
        }
        channel.exchange_declare(own, "topic", durable=True)
        channel.queue_declare(own, durable=True, arguments=arguments)
        channel.queue_bind(own, own, f"{skipped}1.#")
        channel.exchange_bind(below, own, f"{skipped}0.#")
        below = own
    got = consume(channel, endpoint)
    channel.basic_publish(below, f"{'0.' * 27}1.{endpoint}", "a")
    until(lambda: got, channel)
    assert got[0][1].headers["x-first-death-queue"] == f"{prefix}-0"


if __name__ == "__main__":
    main()
