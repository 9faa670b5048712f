"""Flink writes to a topic whose retention is far shorter than its transactions. Flink and the
broker are killed between two checkpoints, and restored. A bound queue gets every record once.

Arguments: the program `millrace`, the seconds between checkpoints, and the command that runs
`Numbers.java`.
"""

import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

from brokers import MORTAL, Cluster, until
from confluent_kafka import Consumer, TopicPartition

MILLRACE, INTERVAL, JOB = sys.argv[1], int(sys.argv[2]), sys.argv[3:]
RECORDS_PER_INTERVAL = 6000
# The restored job passes another checkpoint before it ends.
RECORDS = RECORDS_PER_INTERVAL * 9 // 4
LIMIT_SECONDS = 3 * INTERVAL + 120


def start_job(broker: str, checkpoints: Path, *more: str) -> subprocess.Popen[bytes]:
    settings = {
        "interval": f"{INTERVAL}s",
        # Otherwise the first checkpoint comes at a random time.
        "min-pause": f"{INTERVAL}s",
        "dir": checkpoints.as_uri(),
        "externalized-checkpoint-retention": "RETAIN_ON_CANCELLATION",
    }
    pause = 2 * INTERVAL * 1_000_000 // RECORDS_PER_INTERVAL
    arguments = [broker, "numbers", str(RECORDS), str(pause), *more]
    arguments += [f"execution.checkpointing.{key}={value}" for key, value in settings.items()]
    return subprocess.Popen([*MORTAL, *JOB, *arguments], stdout=sys.stderr)


def main(folder: Path, cluster: Cluster) -> None:
    node, checkpoints = cluster.first, folder / "checkpoints"
    broker = node.address("kafka")
    cluster.start()
    node.run("declare topic/numbers --retention 5s")
    node.run("declare queue/numbers")
    node.run("bind queue/numbers topic/numbers")

    job = start_job(broker, checkpoints)

    def completed() -> list[Path]:
        assert job.poll() is None, "the job has ended"
        return list(checkpoints.glob("*/chk-*/_metadata"))

    until("a checkpoint is complete", completed, LIMIT_SECONDS)
    time.sleep(INTERVAL / 2)
    until("both subtasks have a transaction", lambda: len(node.show("transactions")) == 2)
    checkpoint = max(completed(), key=lambda it: it.stat().st_mtime).parent
    job.kill()
    job.wait()
    cluster.kill()
    cluster.start()
    assert len(node.show("transactions")) == 2, "the dead job's transactions stay open"

    job = start_job(broker, checkpoints, f"execution.state-recovery.path={checkpoint.as_uri()}")
    assert job.wait(LIMIT_SECONDS) == 0, "the restored job has failed"
    until("no transaction is open", lambda: not node.show("transactions"))

    settings = {"bootstrap.servers": broker, "group.id": "none", "enable.metrics.push": False}
    reader = Consumer(settings)

    def is_trimmed() -> bool:
        start, end = reader.get_watermark_offsets(TopicPartition("numbers", 0), 60)
        return bool(start == end)

    until("retention has emptied the topic", is_trimmed)
    reader.close()
    lines = node.run("consume queue/numbers --wait 10s --format raw").splitlines()
    found, wanted = Counter(int(it.split()[0]) for it in lines), Counter(range(1, RECORDS + 1))
    missing, extra = (wanted - found).total(), (found - wanted).total()
    assert found == wanted, f"of {RECORDS} records, {missing} are missing and {extra} repeated"
    print("all good")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as name:
        brokers = Cluster(MILLRACE, Path(name), 1)
        try:
            main(Path(name), brokers)
        finally:
            brokers.kill()
