"""The events. Each makes the estate, lets something happen to it, and has it read."""

import json
import os
import signal
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from brokers import Cluster, failure, until
from estate_clients import Clients
from estate_fixture import Estate, Row
from estate_kinds import WAITING, Timed

EVENTS: dict[str, Callable[[Estate], None]] = {}
# Longer than any patience of a broker with messages that it cannot move.
FULL_SECONDS = 60


def event(happen: Callable[[Estate], None]) -> Callable[[Estate], None]:
    """Adds an event, which needs a column in `estate.py`."""
    EVENTS[happen.__name__] = happen
    return happen


@event
def kill(estate: Estate) -> None:
    """The broker is killed, and replays its journal."""
    cluster = estate.cluster()
    estate.make(cluster, 5)
    cluster.kill()
    cluster.start()
    estate.read()


@event
def restart(estate: Estate) -> None:
    """The broker stops gracefully, and reads its checkpoints."""
    cluster = estate.cluster()
    estate.make(cluster, 8)
    cluster.first.stop()
    cluster.start()
    estate.read()


def lose_leader(estate: Estate, how: signal.Signals) -> None:
    """One of three brokers leads all shards when it gets the signal, and does not return."""
    cluster = estate.cluster(3)
    first, lost = cluster.first, cluster.nodes[1]
    cluster.start()
    ids = {node["peer_address"]: node["node"] for node in first.show("nodes")}

    def leads_all(node: str) -> bool:
        others = [it["shard"] for it in first.show("shards") if it["leader"] != node]
        for shard in others:
            failure(first.run, f"transfer {shard} {node}")
        return not others

    estate.make(cluster, 15)
    until("one broker leads all shards", lambda: leads_all(ids[lost.address("peer")]))
    assert lost.process
    lost.process.send_signal(how)
    gone = (ids[lost.address("peer")], None, "")
    until("others lead", lambda: all(it["leader"] not in gone for it in first.show("shards")))
    estate.read()


@event
def leader(estate: Estate) -> None:
    lose_leader(estate, signal.SIGKILL)


@event
def frozen(estate: Estate) -> None:
    lose_leader(estate, signal.SIGSTOP)


@event
def upgrade(estate: Estate) -> None:
    """The latest release makes the estate. This version replaces it and raises the level."""
    cluster = estate.cluster()
    cluster.first.binary = os.environ["MILLRACE_RELEASED_BIN"]
    estate.make(cluster, 8)
    cluster.first.stop()
    cluster.first.binary = estate.binary
    cluster.start()
    estate.open_balance()
    estate.read()


@event
def restore(estate: Estate) -> None:
    old, bucket = estate.cluster(), str(estate.folder / "bucket")
    estate.make(old, 10)
    old.first.run("backup create --to", bucket)
    old.kill()
    new = estate.cluster(1, "--restore-from", bucket)
    new.start()
    estate.move_to(new)
    new.first.run("resume --all")
    estate.read()


def standby(estate: Estate, seconds: int) -> tuple[Cluster, Cluster]:
    """The source with the estate, and a standby whose link has followed it from the start."""
    east, west = estate.cluster(), estate.cluster()
    east.start()
    west.start()
    own = {"pattern": "^west", "definition": {"max-length": 1}}
    Clients(west.first, estate.folder).policy("PUT", "own", own)
    source = f"http://{east.first.address('grpc')}"
    west.first.run(f"link create east --source {source} --topics default/* --queues default/*")
    estate.make(east, seconds)
    return east, west


def catch_up(standby: Cluster, link: str) -> None:
    """Waits for a whole round of the link that begins after this call."""
    began = time.monotonic()

    def has_all() -> bool:
        passed = time.monotonic() - began
        lag = standby.first.show(f"link show {link}").get("progress_lag_seconds")
        return lag is not None and lag < passed

    until("the link has copied all acks and offsets", has_all)


def empty_outboxes(estate: Estate) -> None:
    def empty(row: Row) -> None:
        until("the outbox is empty", lambda: len(row.take(estate.at)) == len(WAITING))

    estate.each(empty, [estate.row("outbox"), estate.row("deleted")])


def read_promoted(estate: Estate, west: Cluster) -> None:
    """The copy of the deleted queue is set aside, and holds its messages until a person acts."""
    for copy in west.first.show("link show east").get("set_aside", []):
        assert copy["address"].startswith("queue/default/deleted.deleted-"), copy
        west.first.run(f"delete {copy['address']} --force")
    estate.move_to(west)
    estate.open_balance()
    estate.read()


@event
def planned(estate: Estate) -> None:
    """A planned promotion. It cannot end while dead letters wait, and gives leases 30 seconds."""
    east, west = standby(estate, 60)
    empty_outboxes(estate)
    there, policy = Clients(west.first, estate.folder), estate.row("policy")
    with estate.blaming(policy):
        until("the standby has the policy", lambda: "rejected" in there.run("policy list"), 10)
    until("a dry run passes", lambda: not failure(west.first.run, "link promote east --dry-run"))
    west.first.run("link promote east")
    east.kill()
    read_promoted(estate, west)


def force(estate: Estate, east: Cluster, west: Cluster) -> None:
    """The source is lost when the link has copied all that it can. The dry run has to count
    exactly what the readers will miss."""
    catch_up(west, "east")
    east.kill()
    forecast = west.first.show("link promote east --force --dry-run")
    behind = {it["address"]: it["lag_messages"] for it in forecast["objects"] if it["lag_messages"]}
    missed = {row.kind.waits_for: len(row.missed()) for row in estate.rows if row.missed()}
    assert behind == missed, f"the dry run counts {behind}, and readers miss {missed}"
    assert forecast["lag_messages"] == sum(missed.values()), forecast
    west.first.run("link promote east --force")


@event
def forced(estate: Estate) -> None:
    east, west = standby(estate, 45)
    force(estate, east, west)
    read_promoted(estate, west)


@event
def declare(estate: Estate) -> None:
    """A tool declares everything again."""
    estate.make(estate.cluster(), 5)
    estate.each(lambda row: row.kind.declare(estate.at))
    estate.read()


@event
def delete(estate: Estate) -> None:
    """Everything is deleted, and declared again at once."""
    estate.make(estate.cluster(), 30)
    estate.each(lambda row: row.kind.delete(estate.at))
    # An empty message deletes a retained one.
    estate.row("retained").seen["confirmed"] += 1 + len(WAITING)
    # Nobody deletes the queue of a shared subscription: it expires after its last member.
    estate.row("shared").seen["queue_expired"] += len(WAITING)
    estate.each(lambda row: row.kind.declare(estate.at))
    estate.read()


@event
def policy(estate: Estate) -> None:
    """RabbitMQ's tools give all its queues a TTL for new messages, and all streams a retention.

    A QueuePolicy does the same for the queues of the other protocols, except those of SQS.
    """
    estate.make(estate.cluster(), 1)
    # A message that comes due later would be new to its queue.
    for row in estate.rows:
        if isinstance(row.kind, Timed):
            until("the delays have ended", partial(has_waiting, estate.at, row.kind.name))
    everything = {"pattern": ".*", "apply-to": "all", "definition": {"message-ttl": 10_000}}
    estate.at.policy("PUT", "everything", everything)
    with estate.blaming(estate.row("stream")):
        streams = {"pattern": ".*", "apply-to": "streams", "definition": {"max-age": "7D"}}
        estate.at.policy("PUT", "streams", streams)
    (file := estate.folder / "others.yaml").write_text(
        "apiVersion: millrace.dev/v1alpha1\nkind: QueuePolicy\nmetadata: {name: others}\n"
        "spec: {pattern: '^(?!leased|deduplication|sns)', defaults: {expiry: {after: 10s}}}"
    )
    estate.at.run(f"policy apply {file}")
    for name in ["queue", "outbox.full"]:
        until("the policy holds", partial(is_governed, estate.at, name))
    estate.read(pause=13)


def has_waiting(at: Clients, queue: str) -> bool:
    return len(at.run(f"peek queue/{queue}").splitlines()) == len(WAITING)


def is_governed(at: Clients, queue: str) -> bool:
    return "everything" in at.run(f"describe queue/{queue}")


def stay_full(estate: Estate) -> None:
    """Publishers are refused while all timers end. Consumers still work."""
    end = time.monotonic() + FULL_SECONDS
    estate.each(estate.expect_refusal)
    time.sleep(max(0, end - time.monotonic()))
    estate.each(lambda row: row.take(estate.at))
    until("a consumer gets its messages", lambda: estate.row("queue").take(estate.at) == WAITING)


@event
def disk(estate: Estate) -> None:
    """The disk is a tmpfs that only the broker's process has mounted."""
    cluster = estate.cluster()
    node = cluster.first
    mount = 'mount -t tmpfs -o size=256m tmpfs "$0" && exec "$@"'
    node.prefix = ["unshare", "--mount", "sh", "-c", mount, str(node.data)]
    estate.make(cluster, 20)
    estate.at.run("declare topic/probe")
    assert node.process
    filler = Path(f"/proc/{node.process.pid}/root{node.data}/filler")
    with filler.open("wb") as file:
        free = os.fstatvfs(file.fileno())
        os.posix_fallocate(file.fileno(), 0, free.f_bavail * free.f_frsize - (32 << 20))
    until("the disk is full", lambda: "DISK_FULL" in refusal(estate.at))
    stay_full(estate)
    filler.unlink()
    until("the disk has space", lambda: not refusal(estate.at))
    estate.read()


@event
def quota(estate: Estate) -> None:
    estate.make(estate.cluster(), 20)
    estate.at.run("declare topic/probe")
    estate.at.run("publish topic/probe --lines", ("x" * 600_000 + "\n") * 2)
    estate.set_access("Open", quotas={"default": {"bytes": "1Mi"}})
    until("the quota is used up", lambda: "QUOTA_EXCEEDED" in refusal(estate.at))
    stay_full(estate)
    estate.set_access("Open")
    until("the quota is lifted", lambda: not refusal(estate.at))
    estate.read()


def refusal(at: Clients) -> str:
    """Why a publish is refused, if it is."""
    return failure(replace(at, patience=1).run, "publish topic/probe", "probe")


@event
def enforce(estate: Estate) -> None:
    """Permissions are switched on. A user without any gets nothing, and is in the audit log."""
    estate.make(estate.cluster(), 5)
    estate.at.run("declare topic/probe")
    estate.set_access("Enforce")
    stranger = replace(estate.at, user="stranger", patience=4)
    until("permissions are enforced", lambda: refusal(stranger))

    def audited(row: Row) -> bool:
        guarded = row.kind.guarded or f"queue/default/{row.kind.name}"
        lines = [it for it in estate.at.node.log.read_text().splitlines() if '"refused"' in it]
        entries = [json.loads(line) for line in lines]
        return any(
            (it.get("principal"), it.get("object")) == ("stranger", guarded) for it in entries
        )

    def intrude(row: Row) -> None:
        estate.expect_refusal(row, "stranger")
        row.unsure.clear()
        with suppress(Exception):
            if taken := row.kind.take(stranger):
                row.fault = f"a user without permissions gets {taken}"
        until("the audit log has the refusal", lambda: audited(row), 15)

    estate.each(intrude)
    estate.read()
