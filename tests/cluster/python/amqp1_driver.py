"""The driver of the test kit's scenarios for Proton: python3 amqp1_driver.py PORT [TOKEN_FILE]

Commands and answers are described in tests/kit/src/fronts/subprocess.rs. The driver connects again
after a loss, and repeats the publishes that have no outcome.
"""

import json
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from amqp1_peer import ClosedError, DetachedError, Peer, has_message, told
from proton import Delivery, Endpoint, Link, Message

Json = dict[str, Any]

PASSWORD = Path(sys.argv[2]).read_text() if sys.argv[2:] else "guest"
IDLE_SECONDS = 10


def address(queue: Json) -> str:
    return f"/queues/{queue['name']}" + ("--dead" if queue["kind"] == "dead" else "")


class Client:
    def __init__(self) -> None:
        self.peer: Any = None
        self.senders: dict[str, Any] = {}
        self.receiver: Any = None
        self.held: dict[str, Any] = {}
        self.receipts = 0

    def call(self, queue: Json, action: Callable[[], object]) -> Json:
        """Repeats an action until a connection has lasted for it."""
        while True:
            try:
                if not self.peer:
                    self.peer = Peer(int(sys.argv[1]), queue["namespace"], PASSWORD)
                    self.peer.transport.idle_timeout = IDLE_SECONDS
                return {"Ok": action()}
            except DetachedError as error:
                return {"Err": error.args[0]}
            except (ClosedError, OSError) as error:
                sasl = self.peer and self.peer.transport.sasl()
                is_refused = sasl and sasl.outcome == sasl.AUTH
                self.lose(error)
                if is_refused:
                    return {"Err": "LOGIN_REFUSED"}
                time.sleep(0.05)

    def lose(self, error: Exception) -> None:
        print(repr(error), file=sys.stderr)
        if self.peer:
            self.peer.socket.close()
        self.peer, self.senders, self.receiver, self.held = None, {}, None, {}

    def publish(self, target: str, messages: list[Json]) -> list[Json]:
        if target not in self.senders:
            self.senders[target] = self.peer.attach(self.peer.sender(target))
        link, sent, answers = self.senders[target], [], []
        for it in messages:
            properties = {"x-dedup-id": str(it["number"])}
            sent.append(link.send(Message(it["body"], group_id=it["key"], properties=properties)))
        self.peer.wait(lambda: all(it.settled for it in sent), link)
        for it in sent:
            refusal = {"outcome": "refused", "refusal": told(it.remote.condition)[0]}
            is_stored = it.remote_state == Delivery.ACCEPTED
            answers.append({"outcome": "acknowledged"} if is_stored else refusal)
            it.settle()
        return answers

    def take(self, queue: Json, most: int) -> list[Json]:
        if not self.receiver:
            link = self.peer.receiver(address(queue))
            # The broker then confirms each outcome.
            link.rcv_settle_mode = Link.RCV_SECOND
            self.receiver = self.peer.attach(link)
        link = self.receiver
        link.flow(max(0, most - link.credit))
        self.peer.poll(lambda: has_message(link), 1)
        taken: list[Json] = []
        while has_message(link) or link.state & Endpoint.REMOTE_CLOSED:
            self.receipts += 1
            receipt = str(self.receipts)
            self.held[receipt], message = self.peer.receive(link)
            body = message.body if isinstance(message.body, str) else bytes(message.body).decode()
            taken.append({"receipt": receipt, "body": body, "failures": message.delivery_count})
        return taken

    def settle(self, receipts: list[str], state: Any) -> list[str]:
        held = {it: self.held.pop(it) for it in receipts if it in self.held}
        for delivery in held.values():
            if state == Delivery.MODIFIED:
                delivery.local.failed = True
            delivery.update(state)
        try:
            if held:
                self.peer.wait(lambda: all(it.settled for it in held.values()), self.receiver)
        except (ClosedError, OSError) as error:
            self.lose(error)
        outcomes = dict.fromkeys(receipts, "refused")
        for receipt, delivery in held.items():
            outcomes[receipt] = "acknowledged" if delivery.remote_state == state else "unknown"
            delivery.settle()
        return list(outcomes.values())

    def backlog(self, queue: Json) -> int:
        requests = self.peer.attach(self.peer.sender("/management", "pair"))
        replies = self.peer.attach(self.peer.receiver("/management", "pair"))
        replies.flow(1)
        requests.send(Message(id="1", subject="GET", address=address(queue), reply_to="$me"))
        _, reply = self.peer.receive(replies)
        self.peer.close(requests)
        self.peer.close(replies)
        if reply.subject == "403":
            raise DetachedError("amqp:unauthorized-access")
        return int(reply.body["message_count"])

    def answer(self, command: Json) -> object:
        queue = command.get("queue", {})
        match command["command"]:
            case "publish":
                messages = command["messages"]
                result = self.call(queue, lambda: self.publish(address(queue), messages))
                refused = {"outcome": "refused", "refusal": result.get("Err")}
                return result.get("Ok", [refused] * len(messages))
            case "take":
                return self.call(queue, lambda: self.take(queue, command["max"]))
            case "accept":
                return self.settle(command["receipts"], Delivery.ACCEPTED)
            case "fail":
                return self.settle(command["receipts"], Delivery.MODIFIED)
            case "backlog":
                return self.call(queue, lambda: self.backlog(queue))
        raise ValueError(f"unknown command: {command}")


if __name__ == "__main__":
    client = Client()
    for line in sys.stdin:
        print(json.dumps(client.answer(json.loads(line))), flush=True)
