#!/usr/bin/env python3
"""Checks that the manual holds together.

Every link and picture leads to a file, and to a heading if it names one. Every path below docs/ that another file
names exists. The index links to every page outside of the folders that have an index of their own. The table of
problems has exactly the kinds that the code declares, each with its level.
"""

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
INDEX = ROOT / "docs/README.md"
PROBLEMS = ROOT / "docs/reference/problems.md"
# The level that the table shows for each constructor of `Kind`.
LEVELS = {"error": "harm", "warning": "doubt", "loss": "loss"}
INDEXED = ["docs", "docs/guides", "docs/reference", "docs/internals"]


def git(*arguments: str) -> list[str]:
    return subprocess.check_output(["git", *arguments], cwd=ROOT, text=True).splitlines()


def prose(page: Path) -> Iterator[tuple[int, str]]:
    """The numbered lines outside of blocks of code."""
    in_code = False
    for number, line in enumerate(page.read_text().splitlines(), 1):
        if line.lstrip().startswith("```"):
            in_code = not in_code
        elif not in_code:
            yield number, line


def anchors(page: Path) -> set[str]:
    """The fragments of a page, as GitHub derives them from headings."""
    found: set[str] = set()
    for _, line in prose(page):
        found.update(re.findall(r'<a id="([^"]+)"', line))
        if heading := re.match(r"#+ +(.*)", line):
            text = re.sub(r"\]\([^)]*\)", "", heading[1])
            found.add(re.sub(r"[^\w-]", "", text.strip().lower().replace(" ", "-")))
    return found


def links(page: Path) -> Iterator[tuple[int, Path, str]]:
    """The line, the file and the fragment of each link that stays in the repository."""
    for number, line in prose(page):
        for link in re.findall(r'(?:\]\(|<img src=")([^)"]+)', re.sub(r"`[^`]*`", "", line)):
            if "://" not in link:
                file, _, fragment = link.partition("#")
                yield number, (page.parent / file).resolve() if file else page, fragment


def unlisted_problems() -> Iterator[str]:
    declared: set[tuple[str, str]] = set()
    for name in git("ls-files", "--cached", "--others", "--exclude-standard", "node/*/src/*.rs", "node/src/*.rs"):
        if (ROOT / name).exists():
            found = re.findall(r'Kind::(error|warning|loss)\("(?!test_)(\w+)"', (ROOT / name).read_text())
            declared.update((kind, LEVELS[constructor]) for constructor, kind in found)
    rows = re.findall(r"^\| `(\w+)` \| ([a-z, ]+) \|", PROBLEMS.read_text(), re.MULTILINE)
    listed = {(kind, level) for kind, levels in rows for level in levels.split(", ")}
    for kind, level in sorted(declared - listed):
        yield f"{PROBLEMS.relative_to(ROOT)} needs a row: | `{kind}` | {level} | … |"
    for kind, level in sorted(listed - declared):
        yield f"{PROBLEMS.relative_to(ROOT)}: no code declares `{kind}` as {level}"


def faults() -> Iterator[str]:
    for name in git("ls-files", "--cached", "--others", "--exclude-standard", "*.md"):
        for number, file, fragment in links(ROOT / name):
            if not file.exists():
                yield f"{name}:{number}: there is no {file}"
            elif fragment and (file.suffix != ".md" or fragment not in anchors(file)):
                yield f"{name}:{number}: {file.name} has no #{fragment}"
    for mention in git("grep", "-InoE", r"\bdocs/[A-Za-z0-9_/.-]+\.[a-z]+\b"):
        place, _, path = mention.rpartition(":")
        if not (ROOT / path).exists():
            yield f"{place}: there is no {path}"
    listed = {file for _, file, _ in links(INDEX)} | {INDEX}
    for folder in INDEXED:
        for page in sorted(set((ROOT / folder).glob("*.md")) - listed):
            yield f"{page.relative_to(ROOT)} is not in the index"
    yield from unlisted_problems()


if __name__ == "__main__":
    sys.exit("\n".join(faults()) or 0)
