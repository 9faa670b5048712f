"""Creates `app.jms` as JMS does, and sends three messages: python3 amqp1_policy.py PORT"""

import sys

from amqp1_peer import Peer
from proton import Message

peer = Peer(int(sys.argv[1]))
link = peer.sender("app.jms")
link.target.capabilities.put_symbol("queue")
peer.attach(link)
for body in "abc":
    peer.send(link, Message(body))
