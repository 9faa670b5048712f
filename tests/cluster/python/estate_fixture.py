"""The estate: every kind of state in one cluster, and the reader that checks it against what was
sent.

Each kind carries `first`, which is consumed before the event; `WAITING`, which meet the event; and
`last`, which is sent afterwards and shows that the route still works.
"""

import json
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

from brokers import FRONTS, LIMIT_SECONDS, Cluster, failure, until
from estate_clients import Clients, password
from estate_kinds import WAITING, Kind, Timed

# Seconds that the reader waits for a row with a known fault, once all timers have ended.
KNOWN_SECONDS = 8
# Causes in the balance by which a message has gone its way, or somebody has removed it.
PASSED = {"acknowledged", "dead_lettered", "forwarded", "moved", "compacted", "left_at_source"}
PASSED |= {"broadcast", "no_listener"}
REMOVED = {"aborted", "deleted", "session_ended"}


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
    # What the balance has to show for this row.
    seen: Counter[str] = field(default_factory=Counter)
    # What it may show on top of that.
    slack: Counter[str] = field(default_factory=Counter)

    def count(self, each: dict[str, int], messages: int) -> None:
        self.seen.update({name: number * messages for name, number in each.items()})

    def send(self, at: Clients, body: str) -> None:
        self.kind.send(at, body)
        self.count(self.kind.sending, 1)

    def hold(self, at: Clients, seconds: int) -> None:
        self.kind.hold(at, WAITING, seconds)
        self.count(self.kind.sending, len(WAITING))

    def missed(self) -> list[str]:
        """The messages that have waited at a cluster when it was given up."""
        missed = {"undone": WAITING, "counted": WAITING[1:], "returned": WAITING[1:]}
        return missed.get(self.fate, [])

    def wanted(self) -> list[str]:
        first = ["first"] if self.kind.keeps and self.fate != "empty" else []
        lost = {"empty": WAITING, "returned": []}.get(self.fate, self.missed())
        waiting = [it for it in WAITING if it not in lost]
        return first + waiting + ([] if self.fate == "aged" else ["last"])

    def take(self, at: Clients) -> list[str]:
        """Reads on, and returns everything that has arrived."""
        bodies = self.kind.take(at)
        self.count(self.kind.taking, len(bodies))
        self.taken = ([] if self.kind.keeps else self.taken) + bodies
        return [body for body in self.taken if body not in self.unsure]


class Estate:
    """`at` has the clients that the reader uses; an event that moves the estate replaces them."""

    def __init__(self, binary: str, folder: Path, rows: list[Row]) -> None:
        self.binary, self.folder, self.rows = binary, folder, rows
        self.clusters: list[Cluster] = []
        self.due, self.is_inherited = 0.0, False
        for user in ["team", "stranger"]:
            (folder / f"{user}.token").write_text(password(user))
        self.set_access("Open")

    def set_access(self, mode: str, **more: object) -> None:
        """Writes the access file, in which `team` may do everything and `stranger` nothing."""
        users = [
            {"name": it, "token": password(it), "accessKey": {"id": it, "secret": password(it)}}
            for it in ["team", "stranger"]
        ]
        patterns = ["default/*", "travel/*", "stays/*"]
        rights = dict.fromkeys(["queues", "topics", "consumerGroups"], patterns)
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
            row.send(self.at, "first")
            until("the first message arrives", lambda: row.take(self.at))
            assert row.taken == ["first"], row.taken
            row.taken = []

        # Debug builds on two cores would miss heartbeats if all declared at once.
        for start in range(0, len(self.rows), 6):
            self.each(begin, self.rows[start : start + 6])
        timed = [row for row in self.rows if isinstance(row.kind, Timed)]
        self.hold([row for row in self.rows if row not in timed], seconds)
        # The released version has no balance.
        if cluster.first.binary == self.binary:
            self.check_balance(is_read=False)
        self.hold(timed, seconds)
        self.due = time.monotonic() + seconds

    def hold(self, rows: list[Row], seconds: int) -> None:
        self.each(lambda row: row.hold(self.at, seconds), rows)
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
            row.send(self.at, "last")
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
        self.check_balance(is_read=True)

    def open_balance(self) -> None:
        """For an event after which the balance begins anew, with what the cluster holds."""
        self.is_inherited = True
        for row in self.rows:
            row.seen.clear()
        until("the balance is open", lambda: self.at.show("overview").get("balances"))

    def check_balance(self, *, is_read: bool) -> None:
        """Waits until the balance agrees with the clients, since it may be stored a little late."""
        end = time.monotonic() + 30
        while error := failure(self.compare_balance, is_read):
            assert time.monotonic() < end, f"the balance is wrong: {error}"
            time.sleep(1)

    def compare_balance(self, is_read: bool) -> None:
        (balance,) = (
            it for it in self.at.show("overview")["balances"] if it["namespace"] == "default"
        )
        entered, left, missed = (
            Counter({name: it["messages"] for name, it in balance[part].items()})
            for part in ["entered", "left", "missed"]
        )
        held = Counter(balance["held"])
        shown = f"entered {dict(entered)}, held {dict(held)}, left {dict(left)}"
        assert balance["complete"], "a shard is missing"
        assert entered.total() == held.total() + left.total(), f"it does not add up: {shown}"
        assert balance["unaccounted"] == 0, balance

        least, slack = Counter(confirmed=self.probes()), Counter[str]()
        removed = 0
        for row in self.rows:
            least += row.seen
            slack += row.slack
            # One more message may have been stored: without a confirmation, or twice.
            if row.unsure or row.fault or row.fate == "again":
                slack += Counter(row.kind.sending)
            if is_read and row.kind.taking and row.fate != "empty" and "last" not in row.taken:
                least["expired"] += not self.is_inherited
            if is_read and row.fate in ("empty", "undone") and row.kind.name != "retained":
                removed += 0 if self.is_inherited else len(WAITING)
        # The messages of a row with a fault may have any fate.
        astray = sum(len(WAITING) + 1 for row in self.rows if row.fault)
        slack.update(dict.fromkeys(set(left) - {"acknowledged"}, astray))
        found = entered + left
        for name in {"confirmed", "acknowledged"} | (set(left) - PASSED - REMOVED) | set(+least):
            is_right = least[name] <= found[name] <= least[name] + slack[name]
            assert is_right, f"clients have seen {least[name]} {name}: {shown}"
        assert sum(left[name] for name in REMOVED) >= removed, f"{removed} are removed: {shown}"
        assert not missed, f"no reader has missed a message: {dict(missed)}"
        if is_read:
            assert held.total() - held["topics"] <= astray, f"clients have taken all: {shown}"

    def probes(self) -> int:
        """Number of messages by which an event has found out whether publishes are refused."""
        if "probe" not in self.at.run("list"):
            return 0
        return len(self.at.run("read topic/probe --format raw").splitlines())
