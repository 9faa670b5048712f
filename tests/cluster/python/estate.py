"""Runs events on the estate, and compares what becomes of each kind of state with a table.

Arguments: the program `millrace`, and the events; without one, all run.
"""

import sys
import tempfile
import time
import traceback
from pathlib import Path

import estate_regions  # noqa: F401 (it adds events)
from estate_events import EVENTS
from estate_fixture import Estate, Row
from estate_kinds import KINDS

FATES = {
    "=": "kept",  # every message arrives once, in its order
    "A": "again",  # the same, but a message may arrive twice
    "F": "freed",  # the same as kept, but leases have ended
    "U": "undone",  # the open transaction is aborted
    "C": "counted",  # the letters of a deleted queue do not arrive, as the dry run has said
    "R": "returned",  # the same, but they arrive when the first cluster serves again
    "0": "empty",  # only what is sent afterwards arrives
    "T": "aged",  # what is sent afterwards expires
}
TABLE = """
kind              kill  restart  leader  frozen  upgrade  restore  planned  forced
queue             =     =        =       =       =        =        =        =
ordered           =     =        =       =       =        =        =        =
delayed           =     =        =       =       =        =        =        =
expiring          =     =        =       =       =        =        =        A
leased            =     =        =       =       =        F        F        F
dead-letters      =     =        =       =       =        =        =        =
outbox            =     =        =       =       =        =        =        =
deleted           =     =        =       =       =        =        =        C
topic             =     =        =       =       =        =        =        =
compacted         =     =        =       =       =        =        =        =
transaction       =     =        =       =       =        U        U        U
exchange          =     =        =       =       =        =        =        =
delayed-exchange  =     =        =       =       =        =        =        A
binding           =     =        =       =       =        =        =        =
group             =     =        =       =       =        =        =        =
policy            =     =        =       =       =        =        =        =
deduplication     =     =        =       =       =        =        =        =
idempotent        =     =        =       =       =        A        =        A
stream            =     =        =       =       =        =        =        =
sns               =     =        =       =       =        =        =        =
jms               =     =        =       =       =        =        =        =
session           =     =        =       =       =        =        =        =
shared            =     =        =       =       =        =        =        =
retained          =     =        =       =       =        =        =        =

kind              declare  delete  policy  disk  quota  enforce  failback  disaster
queue             =        0       T       =     =      =        =         =
ordered           =        0       T       =     =      =        =         =
delayed           =        0       T       =     =      =        =         =
expiring          =        0       T       =     =      =        =         A
leased            =        0       =       =     =      =        F         F
dead-letters      =        0       =       =     =      =        =         =
outbox            =        =       =       =     =      =        =         =
deleted           =        =       =       =     =      =        =         R
topic             =        0       =       =     =      =        =         =
compacted         =        0       =       =     =      =        =         =
transaction       =        0       =       =     =      =        U         U
exchange          =        0       T       =     =      =        =         =
delayed-exchange  =        =       T       =     =      =        =         A
binding           =        0       =       =     =      =        =         =
group             =        0       =       =     =      =        =         =
policy            =        0       =       =     =      =        =         =
deduplication     =        0       =       =     =      =        =         =
idempotent        =        0       =       =     =      =        =         A
stream            =        0       =       =     =      =        =         =
sns               =        0       =       =     =      =        =         =
jms               =        0       T       =     =      =        =         =
session           =        0       =       =     =      =        =         =
shared            =        0       T       =     =      =        =         =
retained          =        0       =       =     =      =        =         =
"""
# Faults that are not mended yet, with their events and kinds. Add none: the list may only shrink.
KNOWN: dict[str, tuple[str, str]] = {}


def fates() -> dict[tuple[str, str], str]:
    """The table, by event and kind."""
    cells: dict[tuple[str, str], str] = {}
    for block in TABLE.strip().split("\n\n"):
        (_, *events), *rows = (line.split() for line in block.splitlines())
        for kind, *signs in rows:
            cells |= {(it, kind): FATES[sign] for it, sign in zip(events, signs, strict=True)}
    pairs = {(event, kind) for event in EVENTS for kind in KINDS}
    assert set(cells) == pairs, f"the table and the estate differ in {sorted(pairs ^ set(cells))}"
    return cells


def run(binary: str, event: str) -> bool:
    """Runs an event on a new estate, and prints each row that is not as the table says."""
    known = {
        kind: subject
        for subject, (events, kinds) in KNOWN.items()
        for kind in kinds.split()
        if event in events.split()
    }
    table, began, is_good = fates(), time.monotonic(), True
    rows = {name: Row(kind(), table[event, name], name in known) for name, kind in KINDS.items()}
    with tempfile.TemporaryDirectory() as folder:
        estate = Estate(binary, Path(folder), list(rows.values()))
        try:
            EVENTS[event](estate)
        except Exception:
            traceback.print_exc(file=sys.stdout)
            is_good = False
        finally:
            for cluster in estate.clusters:
                cluster.kill()
        for name, subject in known.items():
            if is_good and not rows[name].fault:
                rows[name].fault, rows[name].is_known = f"mended: remove it from `{subject}`", False
        for name, row in rows.items():
            if row.fault:
                print(f"{'known' if row.is_known else 'FAULT'}: {event}, {name}: {row.fault}")
                is_good &= row.is_known
        if not is_good:
            for log in sorted(Path(folder).glob("*/*/log")):
                lines = [it for it in log.read_text().splitlines() if '"INFO"' not in it]
                print(log.relative_to(folder), *lines[-20:], sep="\n", file=sys.stderr)
    print(f"{event}: {'ok' if is_good else 'FAILED'}, {time.monotonic() - began:.0f} s", flush=True)
    return is_good


if __name__ == "__main__":
    results = [run(sys.argv[1], event) for event in sys.argv[2:] or EVENTS]
    sys.exit(0 if all(results) else 1)
