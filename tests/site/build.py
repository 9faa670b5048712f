"""Builds the manual with mdBook into target/site, and checks every link of the result.

The site has all that the README leads to. Its table of contents follows docs/README.md.
"""

import html
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from urllib.parse import unquote, urlsplit

HERE = Path(__file__).resolve().parent
HOME = Path("README.md")
INDEX = Path("docs/README.md")
OUT = Path("target/site")
# The path of a Markdown link within the repository.
LINK = re.compile(r"(?<=\]\()[^):#\s]+(?=[#)])")


def read(path: Path) -> str:
    return path.read_text(encoding="utf-8")


def resolve(page: Path, link: str) -> Path:
    return Path(os.path.normpath(page.parent / link))


def suffix(path: Path) -> str:
    """What the site adds to a path, so that a browser shows it instead of downloading it."""
    if path.is_dir():
        return "/index.html"
    return "" if path.suffix in (".md", ".png", ".svg") else ".txt"


def collect(path: Path, source: Path) -> None:
    """Copies a file or directory into the book's source, with everything that it links to."""
    copy = source / f"{path}{suffix(path)}"
    if copy.exists() or not path.exists():
        return
    copy.parent.mkdir(parents=True, exist_ok=True)
    linked: list[Path] = []
    if path.is_dir():
        linked = sorted(it for it in path.iterdir() if it.is_file() and it.suffix != ".md")
        items = "".join(f'<li><a href="{it.name}{suffix(it)}">{it.name}</a>' for it in linked)
        copy.write_text(f"<!DOCTYPE html><title>{path}</title><ul>{items}</ul>", encoding="utf-8")
    elif path.suffix == ".md":
        linked = [resolve(path, link) for link in LINK.findall(read(path))]
        text = LINK.sub(lambda link: link[0] + suffix(resolve(path, link[0])), read(path))
        copy.write_text(text, encoding="utf-8")
    else:
        shutil.copyfile(path, copy)
    for target in linked:
        collect(target, source)


def summary(source: Path) -> str:
    """Lists each page under the heading of the index that first links to it."""
    unlisted = {page.relative_to(source) for page in source.rglob("*.md")}

    def entry(page: Path) -> str:
        unlisted.remove(page)
        title = re.search(r"^# (.+)", read(page), re.MULTILINE)
        return f"[{title[1] if title else page}]({page})"

    lines = [entry(HOME), entry(INDEX)]
    for section in re.split(r"^##+ ", read(INDEX), flags=re.MULTILINE)[1:]:
        links = [it[0] for it in LINK.finditer(section) if section[it.end()] != "#"]
        pages = [resolve(INDEX, link) for link in links]
        entries = [f"- {entry(page)}" for page in pages if page in unlisted]
        if entries:
            lines += ["", f"# {section.splitlines()[0]}", *entries]
    lines += ["", "# Appendix", *(f"- {entry(page)}" for page in sorted(unlisted))]
    return "\n".join(lines) + "\n"


def broken_links(page: Path) -> list[str]:
    broken = []
    for link in re.findall(r'<(?:a|img|link|script)\b[^>]* (?:href|src)="([^"]*)"', read(page)):
        url = urlsplit(html.unescape(link))
        if url.scheme:
            continue
        target = resolve(page, unquote(url.path)) if url.path else page
        anchor = f'id="{unquote(url.fragment)}"'
        if not target.is_file() or (url.fragment and anchor not in read(target)):
            broken.append(f"{page}: broken link to {link}")
    return broken


def main() -> None:
    os.chdir(HERE.parent.parent)
    with tempfile.TemporaryDirectory() as book:
        source = Path(book, "src")
        collect(HOME, source)
        (source / "SUMMARY.md").write_text(summary(source), encoding="utf-8")
        for name in ("book.toml", "site.css"):
            shutil.copy(HERE / name, book)
        command = ["mdbook", "build", book, "--dest-dir", str(OUT.resolve())]
        built = subprocess.run(command, stderr=subprocess.PIPE, text=True, check=False)
    # A warning means lost text, such as a word in angle brackets that was taken for HTML.
    if built.returncode != 0 or "WARN" in built.stderr:
        sys.exit(built.stderr)
    pages = sorted(OUT.rglob("*.html"))
    if broken := [link for page in pages for link in broken_links(page)]:
        sys.exit("\n".join(broken))
    print(f"{len(pages)} pages without a broken link: open {OUT}/index.html")


if __name__ == "__main__":
    main()
