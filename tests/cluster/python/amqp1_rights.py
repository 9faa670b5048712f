"""JMS topics in mode Enforce: python3 amqp1_rights.py PORT

The broker has amqp1_jms.yaml, and amqp1_rights.yaml as its access file.
"""

from amqp1_jms import commit_sends, consumer, fill, take, texts
from amqp1_links import PORTS, bodies, drained, of_kind, refusal, same
from amqp1_peer import Peer, told
from proton import Message, symbol

UNAUTHORIZED = "amqp:unauthorized-access"

both, named, keyed = (
    Peer(PORTS[0], password=f"token-of-{it}-0123456789", user=it)
    for it in ("both", "named", "keyed")
)
for topic in ("prices", "stored-prices"):
    key = f"/exchanges/amq.topic/{topic}"
    listeners = [
        (both, consumer(both, f"{topic}-billing"), "BNbn"),
        (both, consumer(both, topic, "topic"), "BNbkn"),
        (named, consumer(named, topic, "topic"), "BNbn"),
        (keyed, consumer(keyed, key, "topic"), "Bbk"),
    ]
    same(refusal(keyed, of_kind(keyed.receiver(topic), "topic")), UNAUTHORIZED)
    same(refusal(named, of_kind(named.receiver(key), "topic")), UNAUTHORIZED)

    for peer, letter in [(both, "b"), (named, "n")]:
        fill(peer, topic, texts(letter), "topic")
        sender = peer.attach(of_kind(peer.sender(topic), "topic"))
        same(commit_sends(peer, sender, texts(letter.upper())), "")
    fill(keyed, key, texts("k"))
    refused = keyed.send(
        keyed.attach(keyed.sender(None)),
        Message("x", address=topic, annotations={symbol("x-opt-jms-dest"): 1}),
    )
    same(told(refused.remote.condition)[0], UNAUTHORIZED)

    for peer, link, wanted in listeners:
        same("".join(sorted(bodies(take(peer, link, len(wanted))))), wanted)
        same(drained(peer, link), [])
