"""The rules of AMQP 1.0's links, which libraries hide: python3 amqp1_links.py PORT,PORT,PORT

The brokers are one cluster, and the third creates no queues. Each case gets a connection to the
first, and a new queue with the messages "0" to "4", which have come through the second.
"""

import socket
import sys
import time
from collections.abc import Callable
from typing import Any

from amqp1_peer import ClosedError, DetachedError, Peer, has_message, told
from proton import Delivery, Described, Link, Message, Terminus, symbol, ulong

PORTS = [int(port) for port in sys.argv[1].split(",")]
TRANSACTIONAL, ACCEPTED, SELECTOR = 0x34, ulong(0x24), ulong(0x468C00000004)
Case = Callable[[Peer, str], None]
CASES: list[Case] = []


def case(function: Case) -> Case:
    CASES.append(function)
    return function


def same(actual: object, expected: object) -> None:
    assert actual == expected, f"{actual!r} is not {expected!r}"


def of_kind(link: Any, kind: str) -> Any:
    (link.target if link.is_sender else link.source).capabilities.put_symbol(kind)
    return link


def refusal(peer: Peer, link: Any) -> str:
    try:
        peer.attach(link)
    except (DetachedError, ClosedError) as error:
        return str(error.args[0])
    return "none"


def drained(peer: Peer, link: Any, credit: int = 100) -> list[tuple[Any, Message]]:
    link.drain(credit)
    taken: list[tuple[Any, Message]] = []
    while True:
        peer.wait(lambda: has_message(link) or not link.credit, link)
        if not link.credit:
            return taken
        taken.append(peer.receive(link))


def bodies(taken: list[tuple[Any, Message]]) -> str:
    """Each body, with a `!` for each failed delivery."""
    return "".join(it.body + "!" * it.delivery_count for _, it in taken)


def browsed(peer: Peer, queue: str) -> str:
    link = peer.receiver(queue)
    link.source.distribution_mode = Terminus.DIST_MODE_COPY
    return bodies(drained(peer, peer.attach(link)))


def frame(body: str) -> bytes:
    return (8 + len(body) // 2).to_bytes(4, "big") + bytes.fromhex("02000000" + body)


def accept_first_in(txn: bytes) -> bytes:
    return frame(f"005315c0190541434041005334c00f02a008{txn.hex()}00532445")


def detached(peer: Peer, link: Any) -> str:
    peer.wait(lambda: link.remote_condition)
    return told(link.remote_condition)[0]


def settle(delivery: Any, state: Any, **fields: object) -> None:
    for name, value in fields.items():
        setattr(delivery.local, name, value)
    delivery.update(state)
    delivery.settle()


@case
def a_drain_ends_behind_its_deliveries(peer: Peer, queue: str) -> None:
    link = peer.attach(peer.receiver(queue))
    same([bodies(drained(peer, link, credit)) for credit in (2, 9, 1)], ["01", "234", ""])
    peer.close(link)
    same(browsed(peer, queue), "01234")


@case
def credit_can_be_taken_back(peer: Peer, queue: str) -> None:
    link = peer.attach(peer.receiver(queue))
    link.flow(50)
    same(bodies([peer.receive(link) for _ in range(5)]), "01234")
    link.flow(-45)
    peer.send(peer.attach(peer.sender(queue)), Message("5"))
    other = peer.attach(peer.receiver(queue))
    other.flow(1)
    same((bodies([peer.receive(other)]), link.queued), ("5", 0))


@case
def each_outcome_has_its_meaning(peer: Peer, queue: str) -> None:
    link = peer.attach(peer.receiver(queue))
    held = [delivery for delivery, _ in drained(peer, link)]
    settle(held[0], Delivery.ACCEPTED)
    settle(held[1], Delivery.RELEASED)
    settle(held[2], Delivery.MODIFIED, failed=True)
    settle(held[3], Delivery.MODIFIED, undeliverable=True)
    settle(held[4], Delivery.REJECTED)
    dead = peer.attach(peer.receiver(f"{queue}--dead"))
    dead.flow(2)
    same(bodies([peer.receive(dead), peer.receive(dead)]), "34")
    same(bodies(drained(peer, link)), "12!")


@case
def a_lost_connection_marks_what_it_held(peer: Peer, queue: str) -> None:
    lost = Peer(PORTS[2])
    drained(lost, lost.attach(lost.receiver(queue)))
    lost.socket.close()
    link = peer.attach(peer.receiver(queue))
    link.flow(5)
    same(bodies([peer.receive(link) for _ in range(5)]), "0!1!2!3!4!")


@case
def settled_messages_have_taken_effect_at_the_close(peer: Peer, queue: str) -> None:
    other = Peer(PORTS[2])
    receiver, sender = other.receiver(queue), other.sender(queue)
    receiver.snd_settle_mode = sender.snd_settle_mode = Link.SND_SETTLED
    drained(other, other.attach(receiver), 3)
    other.attach(sender)
    other.wait(lambda: sender.credit)
    sender.send(Message("5"))
    other.close(other.connection)
    same(browsed(peer, queue), "345")


@case
def a_large_message_passes_small_frames_and_a_small_window(peer: Peer, queue: str) -> None:
    peer.transport.max_frame_size, peer.session.incoming_capacity = 512, 8192
    large = "".join(map(str, range(40_000)))
    peer.send(peer.attach(peer.sender(queue)), Message(large))
    assert bodies(drained(peer, peer.attach(peer.receiver(queue)))) == "01234" + large


@case
def a_message_that_is_aborted_or_refused_leaves_the_link_open(peer: Peer, queue: str) -> None:
    link = peer.attach(peer.sender(None))
    peer.wait(lambda: link.credit)
    aborted = link.delivery("aborted")
    link.stream(Message("x", address=queue).encode())
    peer.wait(lambda: not aborted.pending)
    aborted.abort()
    for message, condition in [
        (Message("x"), "amqp:invalid-field"),
        (Message("x", address="/queues/missing"), "amqp:not-found"),
        (Message("x" * (16 << 20), address=queue), "amqp:link:message-size-exceeded"),
    ]:
        same(told(peer.send(link, message).remote.condition)[0], condition)
    unroutable = peer.send(link, Message("x", address="/exchanges/amq.direct/none"))
    same(unroutable.remote_state, Delivery.RELEASED)
    peer.send(link, Message("5", address=queue))
    same(browsed(peer, queue), "012345")


@case
def only_a_jms_queue_is_created_and_only_where_that_is_on(peer: Peer, _: str) -> None:
    strict = Peer(PORTS[2])
    same(refusal(peer, peer.sender("new")), "amqp:not-found")
    same(refusal(peer, of_kind(peer.receiver("/queues/new"), "queue")), "amqp:not-found")
    same(refusal(strict, of_kind(strict.sender("new"), "queue")), "amqp:not-found")
    peer.attach(of_kind(peer.receiver("new"), "queue"))
    strict.attach(strict.sender("new"))


@case
def a_filter_that_would_not_apply_refuses_the_link(peer: Peer, queue: str) -> None:
    for descriptor, condition in [(SELECTOR, "invalid-field"), (ulong(1), "not-implemented")]:
        link = peer.receiver(queue)
        link.source.filter.put_dict({symbol("any"): Described(descriptor, "a = ")})
        same(refusal(peer, link), f"amqp:{condition}")


@case
def a_dynamic_queue_ends_with_its_link(peer: Peer, _: str) -> None:
    link, other = peer.receiver(None), Peer(PORTS[1])
    link.source.dynamic = True
    name = peer.attach(link).remote_source.address
    other.send(other.attach(other.sender(name)), Message("reply"))
    same(refusal(other, other.receiver(name)), "amqp:resource-locked")
    same(bodies(drained(peer, link)), "reply")
    peer.close(link)
    same(refusal(peer, peer.sender(name)), "amqp:not-found")


@case
def a_temporary_topic_serves_only_its_own_connection(peer: Peer, _: str) -> None:
    link, other = of_kind(peer.receiver(None), "temporary-topic"), Peer(PORTS[1])
    link.source.dynamic = True
    name = peer.attach(link).remote_source.address
    other.send(other.attach(other.sender(name)), Message("reply"))
    link.flow(1)
    same(bodies([peer.receive(link)]), "reply")
    same(refusal(other, of_kind(other.receiver(name), "topic")), "amqp:resource-locked")
    same(refusal(peer, of_kind(peer.receiver(name), "temporary-topic")), "none")


@case
def a_client_id_is_free_again_after_its_close(_: Peer, queue: str) -> None:
    def named(port: int) -> tuple[Peer, str]:
        peer = Peer(port)
        peer.connection.container = "till"
        peer.connection.desired_capabilities = ["sole-connection-for-container"]
        return peer, refusal(peer, peer.sender(queue))

    def is_refused() -> bool:
        # A node that needs more than a second to answer counts as having no ids.
        rival, condition = named(PORTS[1])
        rival.close(rival.connection)
        return condition == "amqp:invalid-field"

    first, condition = named(PORTS[0])
    same(condition, "none")
    first.wait(is_refused)
    first.close(first.connection)
    same(named(PORTS[1])[1], "none")


@case
def a_transaction_with_a_refused_send_changes_nothing(peer: Peer, queue: str) -> None:
    control, sender = peer.sender(None), peer.attach(peer.sender(None))
    control.target.type = Terminus.COORDINATOR
    peer.attach(control)
    for targets, condition, left in [
        ([queue, "missing"], "amqp:transaction:rollback", "01234"),
        ([queue], "", "1234x"),
    ]:
        declared = peer.send(control, Message(Described(symbol("amqp:declare:list"), [None])))
        txn, receiver = bytes(declared.remote.data[0]), peer.attach(peer.receiver(queue))
        settle(drained(peer, receiver, 1)[0][0], TRANSACTIONAL, data=[txn, Described(ACCEPTED, [])])
        for target in targets:
            delivery = sender.send(Message("x", address=target))
            delivery.local.data = [txn]
            delivery.update(TRANSACTIONAL)
        same(browsed(peer, queue), "1234")
        done = peer.send(control, Message(Described(symbol("amqp:discharge:list"), [txn, False])))
        same(told(done.remote.condition)[0], condition)
        peer.close(receiver)
        # A slow cluster may answer a commit before its messages have arrived.
        peer.wait(lambda: len(browsed(peer, queue)) == 5)
        same(browsed(peer, queue), left)


@case
def a_transaction_cannot_accept_on_a_closed_link(peer: Peer, queue: str) -> None:
    control = peer.sender(None)
    control.target.type = Terminus.COORDINATOR
    peer.attach(control)
    declared = peer.send(control, Message(Described(symbol("amqp:declare:list"), [None])))
    txn, receiver = bytes(declared.remote.data[0]), peer.attach(peer.receiver(queue))
    drained(peer, receiver, 1)
    peer.close(receiver)
    # Proton sends nothing for a closed link.
    peer.socket.sendall(accept_first_in(txn))
    done = peer.send(control, Message(Described(symbol("amqp:discharge:list"), [txn, False])))
    same(told(done.remote.condition)[0], "amqp:transaction:rollback")


def declare(peer: Peer) -> tuple[bytes, Callable[[], str]]:
    """A new transaction, and a function that commits it and returns the condition."""
    control = peer.sender(None)
    control.target.type = Terminus.COORDINATOR
    peer.attach(control)
    declared = peer.send(control, Message(Described(symbol("amqp:declare:list"), [None])))
    txn = bytes(declared.remote.data[0])
    discharge = Message(Described(symbol("amqp:discharge:list"), [txn, False]))
    return txn, lambda: told(peer.send(control, discharge).remote.condition)[0]


def begin_send(peer: Peer, txn: bytes, message: Message) -> Any:
    """Sends all of a message but its last frame."""
    link = peer.attach(peer.sender(None))
    peer.wait(lambda: link.credit)
    delivery = link.delivery("begun")
    delivery.local.data = [txn]
    delivery.update(TRANSACTIONAL)
    link.stream(message.encode())
    peer.wait(lambda: not delivery.pending)
    return delivery


def send_in(peer: Peer, txn: bytes, message: Message) -> None:
    delivery = begin_send(peer, txn, message)
    delivery.link.advance()
    peer.wait(lambda: delivery.settled)


@case
def an_incomplete_send_rolls_back_unless_it_is_aborted(peer: Peer, queue: str) -> None:
    txn, commit = declare(peer)
    begin_send(peer, txn, Message("x", address=queue)).abort()
    send_in(peer, txn, Message("5", address=queue))
    same(commit(), "")
    txn, commit = declare(peer)
    begin_send(peer, txn, Message("x", address=queue))
    same(commit(), "amqp:transaction:rollback")


@case
def a_transaction_does_not_overtake_earlier_sends(peer: Peer, queue: str) -> None:
    (txn, commit), link = declare(peer), peer.attach(peer.sender(queue))
    earlier, staged = link.send(Message("5")), link.send(Message("6"))
    staged.local.data = [txn]
    staged.update(TRANSACTIONAL)
    peer.wait(lambda: staged.settled)
    same((earlier.settled, commit()), (True, ""))


@case
def a_refusal_that_no_outcome_can_tell_ends_the_link(peer: Peer, queue: str) -> None:
    txn, commit = declare(peer)
    for to, within, condition in [
        ("missing", txn, "amqp:not-found"),
        (queue, bytes(8), "amqp:transaction:unknown-id"),
    ]:
        link = peer.sender(None)
        if within == txn:
            link.source.outcomes.put_symbol("amqp:accepted:list")
        delivery = peer.attach(link).send(Message("x", address=to))
        delivery.local.data = [within]
        delivery.update(TRANSACTIONAL)
        same(detached(peer, link), condition)
    same(commit(), "amqp:transaction:rollback")


@case
def a_settled_message_is_refused_before_its_last_frame(_: Peer, queue: str) -> None:
    first, further = frame("005314c009064343a00178434141"), "005314c00706434040404041"
    for rest, condition in [
        (frame(further + "00" * 50_000) * 340, "amqp:link:message-size-exceeded"),
        (frame("005314c008064340405201" + "4041"), "amqp:not-implemented"),
    ]:
        peer = Peer(PORTS[0])
        link = peer.attach(peer.sender(queue))
        peer.socket.sendall(first + rest)
        same(detached(peer, link), condition)


@case
def a_flow_for_no_link_ends_only_its_session(peer: Peer, queue: str) -> None:
    drained(peer, peer.attach(peer.receiver(queue)))
    peer.socket.sendall(frame("005313c0080543520143435209") * 2)
    same(detached(peer, peer.session), "amqp:session:unattached-handle")
    peer.close(peer.session)
    peer.session = peer.connection.session()
    peer.session.open()
    same(browsed(peer, queue), "01234")


@case
def a_sender_that_waits_for_nothing_gets_credit(peer: Peer, queue: str) -> None:
    link = peer.sender(queue)
    link.open()
    peer.connection.open()
    peer.close(peer.connection)
    assert link.credit > 0


@case
def a_full_target_slows_a_worker_and_returns_its_input(peer: Peer, queue: str) -> None:
    peer.send(peer.attach(peer.sender("small")), Message("x"))
    receiver = peer.attach(peer.receiver(queue))
    txn, commit = declare(peer)
    settle(drained(peer, receiver, 1)[0][0], TRANSACTIONAL, data=[txn, Described(ACCEPTED, [])])
    send_in(peer, txn, Message("x", address="small"))
    began = time.monotonic()
    # A target that needs more than a second to answer counts as having room.
    left = "01234" if commit() else "1234"
    assert time.monotonic() - began >= 1, "a worker would spin"
    peer.close(receiver)
    same(browsed(peer, queue), left)


@case
def a_reply_to_a_deleted_temporary_queue_does_not_fail_a_commit(peer: Peer, _: str) -> None:
    link = peer.receiver(None)
    link.source.dynamic = True
    reply = Message("x", address=peer.attach(link).remote_source.address, priority=5)
    txn, commit = declare(peer)
    send_in(peer, txn, reply)
    peer.close(link)
    send_in(peer, txn, reply)
    same(commit(), "")


@case
def a_wrong_frame_closes_the_connection_with_its_reason(_: Peer, queue: str) -> None:
    for sent, condition in [
        (bytes.fromhex("ffffffff02000000"), "amqp:connection:framing-error"),
        (frame("005312c00601b1ffffffff"), "amqp:decode-error"),
        (frame("00" * 50_000), "amqp:decode-error"),
        (frame("005314c003015209"), "amqp:session:unattached-handle"),
        (frame("005314c0020143"), "amqp:invalid-field"),
        (accept_first_in(bytes(8)), "amqp:transaction:unknown-id"),
    ]:
        peer = Peer(PORTS[0])
        peer.attach(peer.sender(queue))
        peer.socket.sendall(sent)
        same(refusal(peer, peer.sender(queue)), condition)


@case
def a_client_without_sasl_gets_heartbeats(_peer: Peer, _queue: str) -> None:
    header, idle_100_ms = b"AMQP\0\1\0\0", "0000001602000000005310c00905a101784040405264"
    with socket.create_connection(("127.0.0.1", PORTS[0]), timeout=20) as plain:
        plain.sendall(header + bytes.fromhex(idle_100_ms))
        stream = plain.makefile("rb")
        same(stream.read(8), header)
        stream.read(int.from_bytes(stream.read(4), "big") - 4)
        same(stream.read(16).hex(), "0000000802000000" * 2)


if __name__ == "__main__":
    for each in CASES:
        filler = Peer(PORTS[1])
        filling = filler.attach(of_kind(filler.sender(each.__name__), "queue"))
        for body in "01234":
            same(filler.send(filling, Message(body)).remote_state, Delivery.ACCEPTED)
        each(Peer(PORTS[0]), each.__name__)
