"""Runs the `console` blocks of the manual against real brokers, from the top of the clone."""

import argparse
import re
import sys
import tempfile
import time
from pathlib import Path

from pages import Block, Command, ManualError, blocks, missing_line
from terminal import HERE, LIMIT_SECONDS, Terminal, read

SERVES = re.compile(r"\bmillrace serve (?!--help|.*--dry-run)")
DECLARES_USUAL_NAMES = re.compile(r"millrace declare [^#&\n]*(queue/billing|topic/orders)\b")


def await_shown(command: Command, output: Path) -> None:
    deadline = time.monotonic() + LIMIT_SECONDS / 2
    while (line := missing_line(command, read(output))) is not None:
        if time.monotonic() > deadline:
            raise ManualError(f"{command.text}\ndoes not print: {line}\nbut:\n{read(output)}")
        time.sleep(0.1)


def run_to_end(terminal: Terminal, command: Command) -> Path:
    patience = LIMIT_SECONDS * 1.5 if "repeated" in command.marks else 0
    deadline = time.monotonic() + patience
    while True:
        code, output = terminal.run(command.text)
        line = missing_line(command, read(output))
        if str(code) != command.marks.get("exits", "0"):
            fault = f"ends with code {code}"
        elif line is not None:
            fault = f"does not print: {line}"
        else:
            return output
        if time.monotonic() >= deadline:
            raise ManualError(f"{command.text}\n{fault}\nIts output:\n{read(output)}")
        time.sleep(0.5)


def start(terminal: Terminal, command: Command, variable: str, condition: str) -> Path:
    """Starts a command as in a second terminal, with its process group in the shell variable."""
    output = terminal.succeed(f"set -m\n(trap : TERM\n{command.text}\n) &\n{variable}=$!; set +m")
    code, said = terminal.run(f"OUTPUT='{output}'; await_job ${variable} {condition}")
    if code != 0:
        raise ManualError(f"{command.text}\n{read(said)}Its output:\n{read(output)}")
    await_shown(command, output)
    return output


def run(terminal: Terminal, command: Command) -> None:
    if "given" in command.marks:
        terminal.succeed(command.marks["given"])
    serves = SERVES.search(command.text)
    if "until" in command.marks:
        output = start(terminal, command, "JOB", command.marks["until"])
        terminal.succeed("stop_job $JOB")
    elif serves and not re.search(r" &( |$)", command.text):
        terminal.succeed('[ -z "$SERVER" ] || stop_job $SERVER')
        output = start(terminal, command, "SERVER", "is_ready")
    else:
        output = run_to_end(terminal, command)
        if serves:
            terminal.succeed("await is_ready")
    if "then" in command.marks:
        terminal.succeed(f"OUTPUT='{output}'; {command.marks['then']}")


def play(commands: list[Command], broker: Path) -> None:
    typed = "\n".join(f"{command.marks.get('given', '')}\n{command.text}" for command in commands)
    with tempfile.TemporaryDirectory(prefix="manual-", ignore_cleanup_errors=True) as scratch:
        terminal = Terminal.isolated(Path(scratch), broker)
        try:
            terminal.succeed(f". '{HERE}/fixtures.sh'")
            if not SERVES.search(typed) and not re.search(r"\bbrokers?_\w+", typed):
                terminal.succeed("broker_with")
                if not DECLARES_USUAL_NAMES.search(typed):
                    terminal.succeed("usual_names")
            for command in commands:
                run(terminal, command)
        finally:
            terminal.close()


def check(block: Block, broker: Path) -> str:
    """Prints the result of a block, and returns `passed`, `failed` or `skipped`."""
    try:
        commands = block.commands()
        wanted = [command for command in commands if "not run" not in command.marks]
        reasons = "; ".join(sorted({it.marks["not run"] for it in commands if it not in wanted}))
        if not wanted:
            print(f"not run {block.place}: {reasons}")
            return "skipped"
        play(wanted, broker)
    except ManualError as error:
        print(f"FAILED {block.place}: {error}")
        return "failed"
    print(f"ok {block.place}: {len(wanted)} of {len(commands)} commands {reasons}".rstrip())
    return "passed"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("broker", type=Path, help="the program millrace")
    parser.add_argument("places", nargs="*", metavar="PAGE[:LINE]", help="default: all pages")
    parser.add_argument("--part", default="1/1", help="I/N runs every Nth block, from the Ith on")
    options = parser.parse_args()
    chosen: list[Block] = []
    for place in options.places or ["README.md", *sorted(map(str, Path("docs").rglob("*.md")))]:
        page, _, line = place.partition(":")
        chosen += [block for block in blocks(Path(page)) if not line or block.place == place]
    if not chosen:
        parser.error("there is no such block")
    first, step = map(int, options.part.split("/"))
    results = [check(block, options.broker.resolve()) for block in chosen[first - 1 :: step]]
    totals = (f"{results.count(result)} {result}" for result in ("passed", "failed", "skipped"))
    print("cases:", ", ".join(totals))
    return int("failed" in results)


if __name__ == "__main__":
    sys.exit(main())
