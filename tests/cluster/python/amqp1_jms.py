"""What JMS applications expect when things fail: python3 amqp1_jms.py PORT,PORT,PORT [PREFIX]

The brokers are one cluster. Each case gets a connection to the first, and a name of its own.
"""

import sys
import time
from collections.abc import Callable
from typing import Any

from amqp1_links import (
    ACCEPTED,
    PORTS,
    SELECTOR,
    TRANSACTIONAL,
    bodies,
    browsed,
    declare,
    drained,
    of_kind,
    refusal,
    same,
    send_in,
    settle,
)
from amqp1_peer import Peer
from proton import Delivery, Described, Message, Terminus, symbol

Case = Callable[[Peer, str], None]
CASES: list[Case] = []


def case(function: Case) -> Case:
    CASES.append(function)
    return function


def fill(peer: Peer, to: str, messages: list[Message], kind: str = "queue") -> None:
    link = peer.attach(of_kind(peer.sender(to), kind))
    sent = [link.send(it) for it in messages]
    peer.wait(lambda: all(it.settled for it in sent), link)
    same({it.remote_state for it in sent}, {Delivery.ACCEPTED})


def texts(letters: str) -> list[Message]:
    return [Message(it) for it in letters]


def consumer(peer: Peer, source: str, kind: str = "queue", selector: str = "") -> Any:
    link = of_kind(peer.receiver(source), kind)
    if selector:
        link.source.filter.put_dict({symbol("selector"): Described(SELECTOR, selector)})
    return peer.attach(link)


def take(peer: Peer, link: Any, count: int) -> list[tuple[Any, Message]]:
    link.flow(count)
    return [peer.receive(link) for _ in range(count)]


def commit_sends(peer: Peer, link: Any, messages: list[Message]) -> str:
    txn, commit = declare(peer)
    sent = [link.send(it) for it in messages]
    for delivery in sent:
        delivery.local.data = [txn]
        delivery.update(TRANSACTIONAL)
    peer.wait(lambda: all(it.settled for it in sent), link)
    return commit()


@case
def a_rollback_waits_for_the_backoff(peer: Peer, _: str) -> None:
    fill(peer, "patient", texts("a"))
    link = consumer(peer, "patient")
    settle(take(peer, link, 1)[0][0], Delivery.MODIFIED, failed=True)
    same(drained(peer, link), [])


@case
def a_release_after_a_rollback_is_a_redelivery(peer: Peer, queue: str) -> None:
    fill(peer, queue, texts("ab"))
    link, (txn, commit) = consumer(peer, queue), declare(peer)
    held = [delivery for delivery, _ in take(peer, link, 2)]
    held[0].local.data = [txn, Described(ACCEPTED, [])]
    held[0].update(TRANSACTIONAL)
    send_in(peer, txn, Message("x", address="missing"))
    same(commit(), "amqp:transaction:rollback")
    for delivery in held:
        settle(delivery, Delivery.RELEASED)
    same(bodies(drained(peer, link)), "a!b")


@case
def a_poison_message_dies_alone(peer: Peer, queue: str) -> None:
    fill(peer, queue, texts("abXcd"))
    handled = ""
    while len(handled) < 4:
        worker = Peer(PORTS[1])
        link = consumer(worker, queue)
        link.flow(1000)
        while len(handled) < 4:
            delivery, message = worker.receive(link)
            if message.body == "X":
                # The broker has all earlier outcomes once it has answered this.
                worker.attach(worker.sender(queue))
                worker.socket.close()
                break
            handled += message.body
            settle(delivery, Delivery.ACCEPTED)
    same(handled, "abcd")
    same(bodies(take(peer, peer.attach(peer.receiver(f"{queue}--dead")), 1)), "X")
    same(browsed(peer, f"{queue}--dead"), "")


@case
def two_full_buffers_leave_places_for_a_third_consumer(peer: Peer, _: str) -> None:
    fill(peer, "shared", texts("m" * 200))
    held = [len(drained(peer, consumer(peer, "shared"), 1000)) for _ in range(3)]
    same(held, [140, 18, 2])


@case
def a_transaction_gets_more_than_the_limit_in_flight(peer: Peer, _: str) -> None:
    fill(peer, "narrow", [Message(it) for it in range(60)])
    for start, port in zip((0, 20, 40), (PORTS * 3)[:3], strict=True):
        worker = Peer(port)
        link, (txn, commit) = consumer(worker, "narrow"), declare(worker)
        link.flow(20)
        for number in range(start, start + 20):
            delivery, message = worker.receive(link)
            same(message.body, number)
            settle(delivery, TRANSACTIONAL, data=[txn, Described(ACCEPTED, [])])
        same(commit(), "")
        worker.close(link)
    same(browsed(peer, "narrow"), "")


@case
def a_commit_acknowledges_more_than_ten_thousand_messages(peer: Peer, queue: str) -> None:
    fill(peer, queue, texts("m" * 10_001))
    link, (txn, commit) = consumer(peer, queue), declare(peer)
    for delivery, _ in take(peer, link, 10_001):
        settle(delivery, TRANSACTIONAL, data=[txn, Described(ACCEPTED, [])])
    same(commit(), "")
    peer.close(link)
    same(browsed(peer, queue), "")


@case
def a_batch_gets_more_than_the_default_limit_in_flight(peer: Peer, _: str) -> None:
    fill(peer, "plain", texts("m" * 1200))
    same(len(take(peer, consumer(peer, "plain"), 1200)), 1200)


@case
def a_fifth_consumer_gets_messages_beside_four_full_buffers(peer: Peer, _: str) -> None:
    fill(peer, "crowded", texts("m" * 1100))
    for count in (875, 110, 14, 1, 100):
        take(peer, consumer(peer, "crowded"), count)


@case
def a_batch_is_filled_after_two_crashes(peer: Peer, queue: str) -> None:
    fill(peer, queue, texts("abcde"))
    for _ in range(3):
        worker = Peer(PORTS[1])
        same(bodies(take(worker, consumer(worker, queue), 5)).replace("!", ""), "abcde")
        worker.socket.close()


@case
def a_message_that_expires_in_the_buffer_is_no_dead_letter(peer: Peer, queue: str) -> None:
    # The sender's clock is behind, so the first has expired only for the client.
    ends = {"a": time.time(), "b": time.time() + 3600}
    fill(
        peer,
        queue,
        [Message(it, ttl=3600, expiry_time=end) for it, end in ends.items()],
    )
    link = consumer(peer, queue)
    for delivery, _ in take(peer, link, 2):
        settle(delivery, Delivery.MODIFIED, failed=True, undeliverable=True)
    same(bodies(take(peer, peer.attach(peer.receiver(f"{queue}--dead")), 1)), "b")
    same(drained(peer, link), [])


@case
def a_group_stays_with_its_consumer(peer: Peer, queue: str) -> None:
    fill(peer, queue, [Message(it, group_id=it[0]) for it in ("a1", "a2", "b1", "a3")])
    other = Peer(PORTS[1])
    first, second = consumer(peer, queue), consumer(other, queue)
    held = take(peer, first, 1)
    same(bodies(drained(other, second)), "b1")
    settle(held[0][0], Delivery.ACCEPTED)
    peer.close(first)
    same(bodies(take(other, second, 2)), "a2a3")


@case
def a_late_reply_fails_neither_its_transaction_nor_its_send(peer: Peer, _: str) -> None:
    inbox = peer.receiver(None)
    inbox.source.dynamic = True
    name = peer.attach(inbox).remote_source.address
    peer.close(inbox)
    for to, kind in (
        (name, "temporary-queue"),
        (name, "queue"),
        ("/queues/spring.gen-gone", "temporary-queue"),
    ):
        link = peer.attach(of_kind(peer.sender(to), kind))
        same(commit_sends(peer, link, texts("x")), "")
        for priority in (4, 7):
            same(
                peer.send(link, Message("x", priority=priority)).remote_state,
                Delivery.ACCEPTED,
            )


@case
def a_priority_that_is_left_out_is_four(peer: Peer, queue: str) -> None:
    for name in (queue, "shared-by-jms"):
        fill(peer, name, [Message(str(it), priority=it) for it in (0, 1, 4, 7, 3, 5)])
        same(bodies(drained(peer, consumer(peer, name))), "754310")


@case
def a_worker_without_credit_is_leased_nothing(peer: Peer, queue: str) -> None:
    fill(peer, queue, texts("012345"))
    link = consumer(peer, queue)
    for delivery, _ in take(peer, link, 2):
        delivery.update(Delivery.ACCEPTED)
    peer.wait(lambda: delivery.settled)
    _, message = take(peer, consumer(peer, queue), 1)[0]
    same((message.body, message.first_acquirer), ("2", True))


@case
def a_commit_counts_messages_and_not_their_copies(peer: Peer, topic: str) -> None:
    links = [consumer(peer, topic, "topic") for _ in range(25)]
    sender = peer.attach(of_kind(peer.sender(topic), "topic"))
    same(commit_sends(peer, sender, texts("x" * 500)), "")
    same(bodies(take(peer, links[-1], 500)), "x" * 500)


@case
def a_selector_sees_long_ids(peer: Peer, queue: str) -> None:
    text = "x" * 300
    long = Message("b", id=text, correlation_id=text, subject=text, group_id=text)
    fill(peer, queue, [Message("a"), long])
    names = ["JMSMessageID", "JMSCorrelationID", "JMSType", "JMSXGroupID"]
    selector = " AND ".join(f"{it} = '{text}'" for it in names)
    same(bodies(drained(peer, consumer(peer, queue, selector=selector))), "b")


@case
def a_selector_can_name_a_thousand_requests(peer: Peer, queue: str) -> None:
    ids = [f"Camel-0123456789ABCDE-{it:016X}" for it in range(1001)]
    fill(
        peer,
        queue,
        [Message("a", correlation_id=ids[0]), Message("b", correlation_id=ids[-1])],
    )
    selector = " OR ".join(f"JMSCorrelationID='{it}'" for it in ids[1:])
    for port in PORTS:
        waiting = Peer(port)
        waiting.transport.max_frame_size = 1 << 20
        same(bodies(drained(waiting, consumer(waiting, queue, selector=selector))), "b")
        waiting.close(waiting.connection)
    small = Peer(PORTS[0])
    small.transport.max_frame_size = 1 << 15
    link = small.receiver(queue)
    link.source.filter.put_dict({symbol("selector"): Described(SELECTOR, selector)})
    same(refusal(small, link), "amqp:frame-size-too-small")


@case
def a_topic_is_the_resource_of_its_name(peer: Peer, _: str) -> None:
    for topic in ("prices", "stored-prices"):
        named, keyed = topic, f"/exchanges/amq.topic/{topic}"
        bound, jms, old = (
            consumer(peer, f"{topic}-billing"),
            consumer(peer, named, "topic"),
            consumer(peer, keyed, "topic"),
        )
        fill(peer, named, texts("a"), "topic")
        txn, commit = declare(peer)
        send_in(
            peer,
            txn,
            Message("b", address=named, annotations={symbol("x-opt-jms-dest"): 1}),
        )
        same(commit(), "")
        fill(peer, f"/exchanges/{topic}/eu", texts("c"))
        fill(peer, keyed, texts("d"))
        for link, wanted in [(bound, "abc"), (jms, "abcd"), (old, "abd")]:
            same(sorted(bodies(take(peer, link, len(wanted)))), list(wanted))
            same(drained(peer, link), [])


@case
def a_topic_can_keep_its_name_from_jms(peer: Peer, _: str) -> None:
    link = consumer(peer, "private", "topic")
    peer.send(peer.attach(peer.sender("/exchanges/private/eu")), Message("a"))
    fill(peer, "private", texts("b"), "topic")
    same(bodies(drained(peer, link)), "b")


@case
def the_names_of_other_brokers_work_or_are_refused(peer: Peer, topic: str) -> None:
    link = consumer(peer, f"{topic}.>", "topic")
    fill(peer, f"{topic}.eu.de", texts("a"), "topic")
    same(bodies(drained(peer, link)), "a")
    for name, kind in [("Consumer.A.VirtualTopic.B", "queue"), ("/topic/t", "topic")]:
        link = of_kind(peer.receiver(name), kind)
        link.source.durability = Terminus.DELIVERIES
        same(refusal(peer, link), "amqp:not-implemented")
    sender = peer.attach(of_kind(peer.sender("a,b"), "topic"))
    assert "composite" in peer.send(sender, Message("x")).remote.condition.description


@case
def the_name_of_a_declared_exchange_is_no_jms_topic(peer: Peer, name: str) -> None:
    requests = peer.attach(peer.sender("/management", "pair"))
    replies = peer.attach(peer.receiver("/management", "pair"))
    path = f"/exchanges/{name}"
    requests.send(Message({"type": "fanout"}, id="1", subject="PUT", address=path, reply_to="$me"))
    same(take(peer, replies, 1)[0][1].subject, "204")
    same(refusal(peer, of_kind(peer.receiver(name), "topic")), "amqp:precondition-failed")
    sender = peer.attach(of_kind(peer.sender(name), "topic"))
    assert f"{path}/KEY" in peer.send(sender, Message("a")).remote.condition.description
    link = consumer(peer, f"{path}/all", "topic")
    fill(peer, f"{path}/all", texts("b"), "topic")
    same(bodies(drained(peer, link)), "b")


@case
def a_send_that_some_subscribers_have_waits_for_a_full_queue(peer: Peer, _: str) -> None:
    link, sender = (
        consumer(peer, "alarms", "topic"),
        of_kind(peer.sender("alarms"), "topic"),
    )
    fill(peer, "alarms", texts("a"), "topic")
    second = peer.attach(sender).send(Message("b"))
    same(bodies(take(peer, link, 2)), "ab")
    pager = consumer(peer, "pager")
    first = take(peer, pager, 1)[0][0]
    same(second.settled, False)
    settle(first, Delivery.ACCEPTED)
    peer.wait(lambda: second.settled)
    same(second.remote_state, Delivery.ACCEPTED)
    same((bodies(take(peer, pager, 1)), drained(peer, link)), ("b", []))


if __name__ == "__main__":
    for each in CASES:
        if each.__name__.startswith("".join(sys.argv[2:])):
            each(Peer(PORTS[0]), each.__name__)
