"""The rows of the table. Each is one program for all clients, and returns what it has seen.

`1 1*#2 (pause) 2-5` means: message 1, the same with the flag `redelivered` and a count of 2, a
pause of over 10 s, and messages 2 to 5. `|` stands where another consumer goes on.
"""

import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, replace

from clients import TTL_SECONDS, Client, Delivery, Queue

# A consumer waits this long for a message that is still due, which covers SQS's default timeout.
PATIENCE_SECONDS = 40
QUIET_SECONDS = 3
PAUSE_SECONDS = 10
POISON_MAX = 25
NOT_APPLICABLE = "-"


@dataclass
class Cell:
    client: type[Client]
    queue: Queue
    # Returns when the broker was killed, and serves again.
    lose_broker: Callable[[], object]

    def producer(self, **wanted: bool) -> Client:
        self.queue = replace(self.queue, name=self.queue.name, **wanted)
        producer = self.client(self.queue)
        producer.produce()
        return producer

    def fill(self, count: int, **wanted: bool) -> None:
        producer = self.producer(**wanted)
        send(producer, range(1, count + 1))
        producer.close()

    def consumer(self, is_transacted: bool = False) -> Client:
        consumer = self.client(self.queue, is_transacted)
        consumer.consume()
        return consumer


def send(producer: Client, numbers: Iterable[int]) -> None:
    assert all(producer.send(it) for it in numbers), "a message was refused"


def first(consumer: Client) -> Delivery:
    """Takes a message, and lets the prefetch fill."""
    delivery = consumer.take(PATIENCE_SECONDS)
    assert delivery, "no message has come"
    time.sleep(1)
    return delivery


def drain(consumer: Client, due: Iterable[int] = ()) -> list[Delivery | str]:
    """Acknowledges what comes, until the messages `due` have come and it is quiet."""
    seen: list[Delivery | str] = []
    missing, since = set(due), time.monotonic()
    while delivery := consumer.take(PATIENCE_SECONDS if missing else QUIET_SECONDS):
        seen += ["(pause)"] * (time.monotonic() - since > PAUSE_SECONDS) + [delivery]
        missing.discard(delivery.number)
        consumer.ack()
        if consumer.is_transacted:
            consumer.end_transaction(commits=True)
        since = time.monotonic()
    return seen


def numbers(seen: Iterable[Delivery | str]) -> set[int]:
    return {it.number for it in seen if isinstance(it, Delivery)}


def shown(*seen: Delivery | str) -> str:
    words: list[str] = []
    before, start = None, 0
    for it in seen:
        if isinstance(it, str):
            words.append(it)
        else:
            marks = "*" * it.is_flagged + f"#{it.count}" * (it.count > 1)
            if before == replace(it, number=it.number - 1):
                words[-1] = f"{start}-{it.number}{marks}"
            else:
                words.append(f"{it.number}{marks}")
                start = it.number
        before = it
    return " ".join(words) or "nothing"


def nack(cell: Cell) -> str:
    cell.fill(3)
    consumer = cell.consumer()
    refused = first(consumer)
    consumer.nack()
    return shown(refused, *drain(consumer, range(1, 4)))


def rollback(cell: Cell) -> str:
    if not cell.client.has_transactions:
        return NOT_APPLICABLE
    cell.fill(4)
    consumer, undone = cell.consumer(is_transacted=True), []
    for _ in range(2):
        undone.append(first(consumer))
        consumer.ack()
    consumer.end_transaction(commits=False)
    again = drain(consumer)
    consumer.close()
    return shown(*undone, *again, "|", *drain(cell.consumer(), {1, 2, 3, 4} - numbers(again)))


def crash(cell: Cell) -> str:
    cell.fill(30)
    consumer = cell.consumer()
    begun = first(consumer)
    consumer.crash()
    return shown(begun, "|", *drain(cell.consumer(), range(1, 31)))


def poison(cell: Cell, crashes: bool) -> str:
    """The first of five messages fails each time. Workers of JMS are transacted, as in Spring."""
    cell.fill(5, has_poison=True)
    is_transacted = cell.client.__name__ == "Jms"
    consumer, tries, handled = cell.consumer(is_transacted), 0, 0
    while tries < POISON_MAX and (delivery := consumer.take(PAUSE_SECONDS)):
        is_good = delivery.number > 1
        tries, handled = tries + (not is_good), handled + is_good
        if crashes and not is_good:
            consumer.crash()
            consumer = cell.consumer(is_transacted)
        elif is_transacted:
            consumer.end_transaction(commits=is_good)
        else:
            (consumer.ack if is_good else consumer.nack)()
    return f"{'endless' if tries == POISON_MAX else tries} tries, {handled} of 4 handled"


def expiry(cell: Cell) -> str:
    """Messages expire while a consumer works on the first, which it then gives back."""
    producer = cell.producer(expires=True)
    consumer = cell.consumer()
    send(producer, range(1, 4))
    begun = first(consumer)
    time.sleep(TTL_SECONDS + 1)
    consumer.nack()
    late = drain(consumer)
    consumer.close()
    return shown(begun, *late, "|", *drain(cell.consumer()))


def competing(cell: Cell) -> str:
    """One consumer hangs. Another gets a share of ten old and ten new messages, then the rest."""
    producer = cell.producer(is_shared=True)
    slow = cell.consumer()
    send(producer, range(1, 11))
    first(slow)
    fast = cell.consumer()
    time.sleep(1)
    send(producer, range(11, 21))
    got = numbers(drain(fast))
    slow.close()
    rest = drain(fast, set(range(1, 21)) - got)
    shares = [len(got & set(range(start, start + 10))) for start in (1, 11)]
    old, new = ({0: "no", 10: "all"}.get(it, "some") for it in shares)
    pause = " (pause)" * ("(pause)" in rest)
    return f"{old} old, {new} new |{pause} {len(got | numbers(rest))} of 20"


def full(cell: Cell) -> str:
    if not cell.client.capacity:
        return NOT_APPLICABLE
    producer = cell.producer(is_small=True)
    refused, ending, sender = 0, "", ThreadPoolExecutor(1)
    for number in range(1, cell.client.capacity + 5):
        try:
            refused += not sender.submit(producer.send, number).result(PAUSE_SECONDS)
        except TimeoutError:
            ending = ", blocked"
            break
        # Some brokers notice only a moment later that a queue is full.
        time.sleep(0.3 * (cell.client.capacity < 10))
    return f"{refused} refused{ending} | {shown(*drain(cell.consumer()))}"


def lost_broker(cell: Cell) -> str:
    """The broker is killed while a consumer has acknowledged one message, and works on the next."""
    cell.fill(5)
    consumer = cell.consumer()
    done = first(consumer)
    consumer.ack()
    begun = first(consumer)
    cell.lose_broker()
    with suppress(Exception):
        consumer.crash()
    # SQS's timeout ends during the restart or after it, so pauses do not count.
    after = [it for it in drain(cell.consumer(), range(2, 6)) if isinstance(it, Delivery)]
    return shown(done, begun, "|", *after)


ROWS: dict[str, Callable[[Cell], str]] = {
    "nack": nack,
    "rollback": rollback,
    "crash": crash,
    "poison-nack": lambda cell: poison(cell, crashes=False),
    "poison-crash": lambda cell: poison(cell, crashes=True),
    "expiry": expiry,
    "competing": competing,
    "full": full,
    "lost-broker": lost_broker,
}
