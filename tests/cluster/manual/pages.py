"""Reads the `console` blocks of a page with their marks: see docs/internals/test-tools.md."""

import re
from dataclasses import dataclass, field
from pathlib import Path

KINDS = ("not run", "given", "until", "then", "exits", "replace", "varies", "repeated")
MARK = re.compile(rf"<!-- ({'|'.join(KINDS)})(?: `([^`]+)`)?: (.+) -->")
CONTINUES = "<!-- continues -->"


class ManualError(Exception):
    """A block is malformed, or does not do what its page says."""


@dataclass
class Command:
    text: str
    shown: list[str] = field(default_factory=list)
    marks: dict[str, str] = field(default_factory=dict)


@dataclass
class Block:
    place: str
    comments: list[str]
    lines: list[str]
    sequels: list[Block] = field(default_factory=list)

    def commands(self) -> list[Command]:
        """The commands, each with the output that the page shows and the marks that apply."""
        commands: list[Command] = []
        for line in self.lines:
            if line.startswith("$ "):
                commands.append(Command(line[2:]))
            elif not commands:
                raise ManualError("the block does not begin with `$ `")
            elif is_unfinished(commands[-1].text):
                commands[-1].text += "\n" + line
            else:
                commands[-1].shown.append(line)
        for comment in self.comments:
            apply_mark(comment, commands)
        return commands + [command for block in self.sequels for command in block.commands()]


def is_unfinished(command: str) -> bool:
    """True after a backslash, and for a here-document, whose lines up to the next `$ ` count."""
    return command.endswith("\\") or re.search(r"(?<!<)<<-? ?'?\w", command) is not None


def apply_mark(comment: str, commands: list[Command]) -> None:
    mark = MARK.fullmatch(comment)
    if not mark:
        raise ManualError(f"{comment} is no mark; the kinds are {', '.join(KINDS)}")
    kind, selector, value = mark.groups()
    chosen = [command for command in commands if (selector or "") in command.text]
    if not chosen or (kind == "replace" and not selector):
        raise ManualError(f"{comment} fits no command")
    for command in chosen[:1] if kind == "given" else chosen:
        if kind == "replace":
            command.text = command.text.replace(selector, value)
        elif kind in command.marks and kind in ("given", "then"):
            value_before = command.marks[kind]
            command.marks[kind] = f"{value_before} && {value}"
            continue
        command.marks[kind] = value


def blocks(page: Path) -> list[Block]:
    found: list[Block] = []
    comments: list[str] = []
    lines = enumerate(page.read_text(encoding="utf-8").splitlines(), start=1)
    for number, line in lines:
        if line.strip().startswith("<!--"):
            comments.append(line.strip())
            continue
        if line.strip() == "```console":
            found.append(Block(f"{page}:{number}", comments, []))
            for _, inner in lines:
                if inner.strip() == "```":
                    break
                found[-1].lines.append(inner[line.index("`") :])
            if CONTINUES in comments and len(found) > 1:
                sequel = found.pop()
                sequel.comments.remove(CONTINUES)
                found[-1].sequels.append(sequel)
        comments = []
    return found


def missing_line(command: Command, output: str) -> str | None:
    """The first line that the page shows and the output lacks at its place.

    The output may have further lines. `…` stands for any text, and all spacing is alike.
    """
    printed = (" ".join(line.split()) for line in output.splitlines())
    for line in command.shown:
        if line.strip() in ("", "…"):
            continue
        words = [
            r"\S+"
            if "varies" in command.marks and re.search(r"\d", word)
            else ".*".join(map(re.escape, word.split("…")))
            for word in line.split()
        ]
        if not any(re.fullmatch(" ".join(words), candidate) for candidate in printed):
            return line
    return None
