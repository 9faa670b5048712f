"""A durable subscription of JMS across versions, over AMQP 1.0. See `recorded_broker.py`."""

from typing import Any

from amqp1_peer import Peer
from proton import Described, Message, Terminus, int32, symbol, ulong
from recorded_broker import AMQP_PORT, VERB, expect

TOPIC, SELECTOR = "prices", Described(ulong(0x468C00000004), "region = 'eu'")


def message(body: Any, region: str) -> Message:
    properties = {"region": region, "number": int32(7)}
    return Message(body, durable=True, subject="Price", group_id="a", properties=properties)


def subscribe(peer: Peer) -> Any:
    link = peer.receiver(TOPIC, "lasting")
    link.source.capabilities.put_symbol("topic")
    link.source.durability = Terminus.DELIVERIES
    link.source.expiry_policy = Terminus.EXPIRE_NEVER
    link.source.filter.put_dict({symbol("jms-selector"): SELECTOR})
    return peer.attach(link)


def main() -> None:
    peer = Peer(AMQP_PORT)
    peer.connection.container = "shop"
    sender = peer.sender(TOPIC)
    sender.target.capabilities.put_symbol("topic")
    peer.attach(sender)
    # The broker's own binding selects what is sent before a subscriber returns.
    if VERB == "write":
        subscribe(peer)
    for region in ["us", "eu"]:
        peer.send(sender, message({VERB: [1.5, True]}, region))
    if VERB == "read":
        link = subscribe(peer)
        link.flow(2)
        for verb in ["write", "read"]:
            expect(peer.receive(link)[1].body, {verb: [1.5, True]})
    peer.close(peer.connection)


main()
