"""A shell in which blocks are typed, usually in a directory and a network of its own."""

import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

from pages import ManualError

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
COPIED = ("crds/examples", "docs/examples", "proto/millrace")
LIMIT_SECONDS = 120


class Terminal:
    def __init__(
        self, scratch: Path, directory: Path, environment: dict[str, str], *wrapper: Path
    ) -> None:
        self.scratch = scratch
        self.count = 0
        self.limit_seconds = LIMIT_SECONDS
        self.shell = subprocess.Popen(
            [*wrapper, "bash", "-o", "pipefail"],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            cwd=directory,
            env=environment,
            text=True,
        )

    @classmethod
    def isolated(cls, scratch: Path, broker: Path) -> Terminal:
        """All processes of the shell end with `close`, because they share a PID namespace."""
        home = scratch / "home"
        for path in COPIED:
            shutil.copytree(ROOT / path, home / path)
        (scratch / "bin").mkdir()
        (scratch / "bin/millrace").symlink_to(broker)
        python = Path(sys.executable).parent
        environment = {
            "PATH": f"{scratch}/bin:{python}:{os.environ['PATH']}",
            "HOME": str(home),
            "TMPDIR": str(home),
            "LANG": "C.UTF-8",
            "MANUAL": str(ROOT / "docs"),
            "BROWSER": "true",
            "PYTHONPATH": str(ROOT / "proto/clients/python/src"),
            "PYTHONDONTWRITEBYTECODE": "1",
            "PYTHONUNBUFFERED": "1",
            "AWS_EC2_METADATA_DISABLED": "true",
            "KAFKA_JARS": os.environ.get("KAFKA_JARS", ""),
        }
        return cls(scratch, home, environment, HERE.parent / "rabbitmq/isolate")

    def run(self, text: str) -> tuple[int, Path]:
        """Returns the exit code, and the file with stdout and stderr, which a job may add to."""
        self.count += 1
        script, output, code = (self.scratch / f"{self.count}.{end}" for end in ("sh", "out", "rc"))
        script.write_text(text + "\n", encoding="utf-8")
        assert self.shell.stdin
        self.shell.stdin.write(f". '{script}' >'{output}' 2>&1 </dev/null; echo $? >'{code}'\n")
        self.shell.stdin.flush()
        deadline = time.monotonic() + self.limit_seconds
        while not (code.exists() and code.read_text().endswith("\n")):
            if self.shell.poll() is not None:
                raise ManualError(f"the shell has ended at: {text}\n{read(output)}")
            if time.monotonic() > deadline:
                raise ManualError(f"no end within {self.limit_seconds} s: {text}\n{read(output)}")
            time.sleep(0.02)
        return int(code.read_text()), output

    def succeed(self, text: str) -> Path:
        code, output = self.run(text)
        if code != 0:
            raise ManualError(f"exit code {code}: {text}\n{read(output)}")
        return output

    def close(self) -> None:
        """The end of its input ends the shell; a shell that hangs is killed."""
        try:
            self.shell.communicate(timeout=10)
        except subprocess.TimeoutExpired:
            self.shell.kill()
            self.shell.wait()


def read(output: Path) -> str:
    return output.read_text(encoding="utf-8", errors="replace") if output.exists() else ""
