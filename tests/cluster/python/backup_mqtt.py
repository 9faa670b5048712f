"""A session of paho-mqtt across a backup: python3 backup_mqtt.py before|after PORT ROUND

Before the backup, a lasting session subscribes and leaves, and messages wait for it. After the
restore, it has them and its subscription, and a new subscriber gets the retained message.
"""

import queue
import sys
from typing import Any

import paho.mqtt.client as mqtt

HALF, PORT, ROUND = sys.argv[1:4]
WAITING = [f"{ROUND}-{number}".encode() for number in range(5)]
LIMIT_SECONDS = 120


class Device:
    """A connected client. Its session lasts if it has a name."""

    def __init__(self, name: str = "") -> None:
        self.answers: queue.Queue[Any] = queue.Queue()
        self.messages: queue.Queue[mqtt.MQTTMessage] = queue.Queue()
        self.client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, name, clean_session=not name)
        self.client.on_connect = lambda _c, _u, flags, code, _p: self.answers.put((flags, code))
        self.client.on_subscribe = lambda _c, _u, _m, codes, _p: self.answers.put(codes)
        self.client.on_message = lambda _c, _u, message: self.messages.put(message)
        self.client.connect("127.0.0.1", int(PORT))
        self.client.loop_start()
        flags, code = self.answers.get(timeout=LIMIT_SECONDS)
        assert code == 0, code
        self.has_session = flags.session_present

    def subscribe(self, topic: str) -> None:
        self.client.subscribe(topic, 1)
        assert self.answers.get(timeout=LIMIT_SECONDS) == [1]

    def publish(self, topic: str, payload: bytes, *, retain: bool = False) -> None:
        sent = self.client.publish(topic, payload, 1, retain)
        sent.wait_for_publish(LIMIT_SECONDS)
        assert sent.is_published()

    def take(self) -> mqtt.MQTTMessage:
        return self.messages.get(timeout=LIMIT_SECONDS)

    def leave(self) -> None:
        self.client.disconnect()
        self.client.loop_stop()


def before() -> None:
    lasting = Device("lasting")
    lasting.subscribe("orders/#")
    lasting.leave()
    other = Device()
    for payload in WAITING:
        other.publish("orders/new", payload)
    other.publish("state/door", b"open", retain=True)
    other.leave()


def after() -> None:
    lasting, other = Device("lasting"), Device()
    assert lasting.has_session
    other.publish("orders/new", b"new")
    found = [lasting.take().payload for _ in range(len(WAITING) + 1)]
    assert found == [*WAITING, b"new"], found
    other.subscribe("state/#")
    retained = other.take()
    assert (retained.topic, retained.payload, retained.retain) == ("state/door", b"open", True)
    lasting.leave()
    other.leave()


if __name__ == "__main__":
    {"before": before, "after": after}[HALF]()
