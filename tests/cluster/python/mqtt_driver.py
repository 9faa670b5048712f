"""Drives paho-mqtt: python3 mqtt_driver.py PORT CLIENT_ID EXPIRY_SECONDS [TOKEN_FILE]

Commands and answers are described in tests/cluster/tests/suite/fronts/mqtt/client.rs.
"""

import json
import sys
import threading
from pathlib import Path
from typing import Any

import paho.mqtt.client as mqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

Json = dict[str, Any]

PORT, CLIENT_ID, EXPIRY = int(sys.argv[1]), sys.argv[2], int(sys.argv[3])
RECEIVE_MAX = 10
TRY_AGAIN = (0x88, 0x89)
UNKNOWN = -1


class Driver:
    def __init__(self) -> None:
        self.changed = threading.Condition()
        self.connack: int | None = None
        self.losses = 0
        # Reason codes by packet id.
        self.codes: dict[int, int] = {}
        self.subscription: tuple[str, int] | None = None
        self.inbox: list[Any] = []
        self.held: list[Any] = []
        self.client = mqtt.Client(
            mqtt.CallbackAPIVersion.VERSION2, CLIENT_ID, protocol=mqtt.MQTTv5, manual_ack=not EXPIRY
        )
        self.client.on_connect = self.on_connect
        self.client.on_disconnect = self.on_disconnect
        self.client.on_message = self.on_message
        self.client.on_publish = lambda _c, _u, mid, code, _p: self.on_reply(mid, code)
        self.client.on_subscribe = lambda _c, _u, mid, codes, _p: self.on_reply(mid, codes[0])

    def connect(self) -> int | None:
        if sys.argv[4:]:
            self.client.username_pw_set("device", Path(sys.argv[4]).read_text())
        properties = Properties(PacketTypes.CONNECT)
        properties.SessionExpiryInterval, properties.ReceiveMaximum = EXPIRY, RECEIVE_MAX
        self.client.reconnect_delay_set(1, 1)
        self.client.connect("127.0.0.1", PORT, clean_start=not EXPIRY, properties=properties)
        self.client.loop_start()
        with self.changed:
            self.changed.wait_for(lambda: self.connack is not None)
            return self.connack

    def on_connect(self, _client: Any, _data: Any, flags: Any, code: Any, _more: Any) -> None:
        if code.value == 0 and self.subscription and not flags.session_present:
            self.client.subscribe(*self.subscription)
        with self.changed:
            if code.value not in TRY_AGAIN:
                self.connack = code.value
                self.changed.notify_all()

    def on_disconnect(self, _client: Any, _data: Any, _flags: Any, code: Any, _more: Any) -> None:
        print(f"{CLIENT_ID} is disconnected: {code}", file=sys.stderr)
        with self.changed:
            self.losses += 1
            if not EXPIRY:
                # Their packet ids would mean other messages in the next connection.
                self.inbox, self.held = [], []
            self.changed.notify_all()

    def on_message(self, _client: Any, _data: Any, message: Any) -> None:
        with self.changed:
            self.inbox.append(message)
            self.changed.notify_all()

    def on_reply(self, mid: int, code: Any) -> None:
        with self.changed:
            self.codes[mid] = code.value
            self.changed.notify_all()

    def publish(self, messages: list[Json], qos: int) -> list[int]:
        mids = []
        for message in messages:
            properties = Properties(PacketTypes.PUBLISH)
            properties.UserProperty = list(message["properties"].items())
            sent = self.client.publish(message["topic"], message["body"], qos, False, properties)
            mids.append(sent.mid)
        with self.changed:
            self.changed.wait_for(lambda: all(mid in self.codes for mid in mids))
            return [self.codes.pop(mid) for mid in mids]

    def subscribe(self, topic_filter: str, qos: int) -> int:
        self.subscription, losses = (topic_filter, qos), self.losses
        _, mid = self.client.subscribe(topic_filter, qos)
        if mid is None:
            return UNKNOWN
        with self.changed:
            self.changed.wait_for(lambda: mid in self.codes or self.losses != losses)
            return self.codes.pop(mid, UNKNOWN)

    def take(self) -> list[str]:
        with self.changed:
            self.changed.wait_for(lambda: self.inbox, timeout=0.2)
            taken, self.inbox = self.inbox, []
            if not EXPIRY:
                self.held += taken
        return [message.payload.decode() for message in taken]

    def acknowledge(self) -> None:
        with self.changed:
            for message in self.held:
                self.client.ack(message.mid, message.qos)
            self.held = []

    def answer(self, command: Json) -> object:
        match command["command"]:
            case "connect":
                return self.connect()
            case "publish":
                return self.publish(command["messages"], command["qos"])
            case "subscribe":
                return self.subscribe(command["filter"], command["qos"])
            case "take":
                return self.take()
            case "acknowledge":
                self.acknowledge()
                return None
        raise ValueError(f"unknown command: {command}")


if __name__ == "__main__":
    driver = Driver()
    for line in sys.stdin:
        print(json.dumps(driver.answer(json.loads(line))), flush=True)
