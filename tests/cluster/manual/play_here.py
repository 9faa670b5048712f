"""Types every `console` block of a page into one shell in the clone: `play_here.py PAGE`.

Unlike play.py, it also runs what is marked `not run`, with the caller's programs and network.
"""

import os
import sys
import tempfile
from pathlib import Path

from pages import blocks
from play import run
from terminal import ROOT, Terminal


def main(page: Path) -> None:
    with tempfile.TemporaryDirectory(prefix="manual-") as scratch:
        terminal = Terminal(Path(scratch), ROOT, dict(os.environ))
        terminal.limit_seconds = 600  # more than the `--timeout` of any command
        try:
            for block in blocks(page):
                for command in block.commands():
                    print(f"$ {command.text}")
                    run(terminal, command)
        finally:
            terminal.close()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
