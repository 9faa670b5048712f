"""The estate: every kind of state in one cluster, and the reader that checks it against what was
sent.

Each kind carries `first`, which is consumed before the event; `WAITING`, which meet the event; and
`last`, which is sent afterwards and shows that the route still works.
"""

import json
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

from brokers import FRONTS, LIMIT_SECONDS, Cluster, until
from estate_clients import Clients, password
from estate_kinds import WAITING, Kind, Timed

# Seconds that the reader waits for a row with a known fault, once all timers have ended.
KNOWN_SECONDS = 8


@dataclass
class Row:
    """A kind of state, what has to become of it, and what its clients have seen."""

    kind: Kind
    fate: str
    is_known: bool
    taken: list[str] = field(default_factory=list)
    # Sent without a confirmation, so they may arrive or not.
    unsure: set[str] = field(default_factory=set)
    fault: str = ""

    def wanted(self) -> list[str]:
        first = ["first"] if self.kind.keeps and self.fate != "empty" else []
        waiting = [] if self.fate in ("empty", "undone") else WAITING
        return first + waiting + ([] if self.fate == "aged" else ["last"])

    def take(self, at: Clients) -> list[str]:
        """Reads on, and returns everything that has arrived."""
        self.taken = ([] if self.kind.keeps else self.taken) + self.kind.take(at)
        return [body for body in self.taken if body not in self.unsure]


class Estate:
    """`at` has the clients that the reader uses; an event that moves the estate replaces them."""

    def __init__(self, binary: str, folder: Path, rows: list[Row]) -> None:
        self.binary, self.folder, self.rows = binary, folder, rows
        self.clusters: list[Cluster] = []
        self.due = 0.0
        for user in ["team", "stranger"]:
            (folder / f"{user}.token").write_text(password(user))
        self.set_access("Open")

    def set_access(self, mode: str, **more: object) -> None:
        """Writes the access file, in which `team` may do everything and `stranger` nothing."""
        users = [
            {"name": it, "token": password(it), "accessKey": {"id": it, "secret": password(it)}}
            for it in ["team", "stranger"]
        ]
        rights = {kind: ["default/*"] for kind in ["queues", "topics", "consumerGroups"]}
        rights |= {"users": ["team"], "verbs": ["publish", "consume", "browse", "manage"]}
        new = self.folder / "access.new"
        new.write_text(json.dumps({"mode": mode, "users": users, "rights": [rights]} | more))
        new.rename(self.folder / "access.yaml")

    def cluster(self, size: int = 1, *options: str) -> Cluster:
        """A further cluster, which is not started yet."""
        options += ("--auth", str(self.folder / "access.yaml"))
        options += tuple(f"--{front}-tls=optional" for front in FRONTS)
        self.clusters.append(
            Cluster(self.binary, self.folder / f"cluster-{len(self.clusters)}", size, options)
        )
        return self.clusters[-1]

    def move_to(self, cluster: Cluster) -> None:
        self.at = Clients(cluster.first, self.folder)

    def row(self, name: str) -> Row:
        return next(row for row in self.rows if row.kind.name == name)

    @contextmanager
    def blaming(self, row: Row) -> Iterator[None]:
        """An exception fails this row only."""
        try:
            yield
        except Exception as error:
            row.fault = row.fault or f"{type(error).__name__}: {error}"

    def each(self, step: Callable[[Row], object], rows: list[Row] | None = None) -> None:
        """Runs a step for all rows side by side, since most of it is waiting."""

        def run(row: Row) -> None:
            with self.blaming(row):
                step(row)

        with ThreadPoolExecutor(len(self.rows)) as threads:
            list(threads.map(run, rows or self.rows))

    def make(self, cluster: Cluster, seconds: int) -> None:
        """Starts a cluster and fills it. Delays and TTLs end after these seconds."""
        cluster.start()
        self.move_to(cluster)

        def begin(row: Row) -> None:
            row.kind.declare(self.at)
            row.kind.send(self.at, "first")
            until("the first message arrives", lambda: row.take(self.at))
            assert row.taken == ["first"], row.taken
            row.taken = []

        # Debug builds on two cores would miss heartbeats if all declared at once.
        for start in range(0, len(self.rows), 6):
            self.each(begin, self.rows[start : start + 6])
        timed = [row for row in self.rows if isinstance(row.kind, Timed)]
        for rows in [row for row in self.rows if row not in timed], timed:
            self.each(lambda row: row.kind.hold(self.at, WAITING, seconds), rows)
        self.due = time.monotonic() + seconds
        faults = {row.kind.name: row.fault for row in self.rows if row.fault}
        assert not faults, f"the estate was not made: {faults}"

    def expect_refusal(self, row: Row, user: str = "team") -> None:
        row.unsure.add("meanwhile")
        with suppress(Exception):
            row.kind.send(replace(self.at, user=user, patience=4), "meanwhile")
            row.fault = "a message is confirmed that has to be refused"

    def read(self, pause: float = 0) -> None:
        """Checks each row. Consumers begin this many seconds after the last message was sent."""

        def check(row: Row) -> None:
            row.kind.resume(self.at, row.fate)
            row.kind.send(self.at, "last")
            time.sleep(pause)
            wanted, seconds = row.wanted(), KNOWN_SECONDS if row.is_known else LIMIT_SECONDS
            end = max(time.monotonic(), self.due) + seconds
            while set(wanted) - set(found := row.take(self.at)) and time.monotonic() < end:
                time.sleep(1)
            if isinstance(row.kind, Timed):
                time.sleep(max(0, self.due - time.monotonic()))
            if not row.kind.keeps:
                # Nothing else may follow.
                found = row.take(self.at)
            if row.fate == "again":
                found = list(dict.fromkeys(found))
            if not row.kind.is_ordered:
                found, wanted = sorted(found), sorted(wanted)
            assert found == wanted, f"{found} arrive, and not {wanted}"

        self.each(check)
