"""The partitions of a member of a group, with their messages. They outlive the streams."""

from collections import deque
from dataclasses import dataclass, field
from typing import Any

from .message import Event


@dataclass(eq=False)
class Partition:
    """A partition that the member owns."""

    number: int
    epoch: int
    done: int
    """One past the last handled message."""
    begun: Event | None = None
    """The message that was given to the handler, and has not succeeded."""
    failures: int = 0
    waiting: deque[Event] = field(default_factory=deque)
    is_queued: bool = False
    is_running: bool = False
    is_paused: bool = False
    is_revoked: bool = False

    def next(self) -> int:
        """One past the last message that was begun."""
        return self.done if self.begun is None else self.begun.offset + 1


class HeldPartitions:
    """Knows whose turn it is, and what has to be committed or released."""

    def __init__(self) -> None:
        self._all: dict[int, Partition] = {}
        self._turns: deque[Partition] = deque()
        self._revoked: set[Partition] = set()
        self._uncommitted: set[Partition] = set()

    def assign(self, assigned: Any) -> None:
        """Begins to hold a partition."""
        number = assigned.partition
        self._all.setdefault(number, Partition(number, assigned.epoch, assigned.start))

    def add(self, event: Event) -> None:
        """Lets a message wait for the handler, unless its partition is revoked."""
        partition = self._all.get(event.partition)
        if partition is not None and not partition.is_revoked:
            partition.waiting.append(event)
            self.queue(partition)

    def revoke(self, number: int) -> None:
        """Begins no further message of a partition."""
        if (partition := self._all.get(number)) is not None:
            partition.is_revoked = True
            partition.waiting.clear()
            self._revoked.add(partition)

    def queue(self, partition: Partition) -> None:
        """Gives a partition a turn, unless it has one or is busy."""
        if not (partition.is_queued or partition.is_running or partition.is_paused):
            partition.is_queued = True
            self._turns.append(partition)

    def begin(self) -> tuple[Partition, Event] | None:
        """Returns the next message for the handler. Its partition counts as running."""
        while self._turns:
            partition = self._turns.popleft()
            partition.is_queued = False
            if partition.begun is None and partition.waiting:
                partition.begun = partition.waiting.popleft()
            if partition.begun is not None and not partition.is_revoked:
                partition.is_running = True
                return partition, partition.begun
        return None

    def succeed(self, partition: Partition) -> None:
        """Moves the cursor past the message that was begun."""
        partition.done = partition.next()
        partition.begun, partition.failures = None, 0
        self._uncommitted.add(partition)
        self.queue(partition)

    def drop_waiting(self) -> list[dict[str, int]]:
        """Drops the messages that were not begun, and returns where the next stream continues."""
        held = self._all.values()
        for partition in held:
            partition.waiting.clear()
        # The last stream may have lost a commit.
        self._uncommitted.update(held)
        return [{"partition": one.number, "epoch": one.epoch, "next": one.next()} for one in held]

    def release(self) -> dict[str, int] | None:
        """Forgets a revoked partition without a running handler, and returns its cursor."""
        partition = next((one for one in self._revoked if not one.is_running), None)
        if partition is None:
            return None
        del self._all[partition.number]
        self._revoked.discard(partition)
        self._uncommitted.discard(partition)
        return {"partition": partition.number, "offset": partition.done}

    def commit(self) -> list[dict[str, int]]:
        """Returns the cursors that have moved since the last call."""
        moved, self._uncommitted = self._uncommitted, set()
        return [{"partition": one.number, "offset": one.done} for one in moved]
