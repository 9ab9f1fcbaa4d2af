"""Reads the links and headings of Markdown pages. Paths are relative to the repository, which is the current directory."""

import os
import re
import subprocess
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import unquote

DOCS = Path("docs")
SUMMARY = DOCS / "SUMMARY.md"
CONTRIBUTING = DOCS / "contributing"
RELEASED = Path(".config/released-doc-paths.txt")

_FENCE = re.compile(r"^ *(`{3,}|~{3,}).*?^ *\1 *$", re.MULTILINE | re.DOTALL)
_CODE = re.compile(r"(`+)(?:.|\n(?!\n))+?\1")
_LINK = re.compile(r"\]\(([^)\s]+)(?: +\"[^\"]*\")?\)|^\[[^]^]+\]: +(\S+)", re.MULTILINE)
_REDIRECT = re.compile(r"^(\S+) -> (\S+)$", re.MULTILINE)
_PLACEHOLDER = re.compile(r"^> `(chancery[\w-]* reference[\w ]*)` prints .*$", re.MULTILINE)
_HEADING = re.compile(r"^#{1,6} +(.*)", re.MULTILINE)


@dataclass(frozen=True)
class Link:
    """A link to a file of the repository. `start` and `end` are the offsets of its address in the text."""

    path: Path
    anchor: str
    start: int
    end: int


def read(path: Path) -> str:
    return path.read_text(encoding="utf-8", errors="replace")


def has_placeholder(text: str) -> bool:
    """Whether a program prints a part of this page."""
    return _PLACEHOLDER.search(text) is not None


def with_references(text: str, programs: Path) -> str:
    """Replaces each placeholder by the output of the command that it names. `programs` is the folder of the programs."""

    def output(placeholder: re.Match[str]) -> str:
        program, *arguments = placeholder[1].split()
        return subprocess.check_output([programs / program, *arguments], encoding="utf-8").rstrip()

    return _PLACEHOLDER.sub(output, text)


def resolve(folder: Path, address: str, span: tuple[int, int]) -> Link:
    path, _, anchor = unquote(address).partition("#")
    return Link(Path(os.path.normpath(folder / path)), anchor, *span)


def links(page: Path, text: str) -> Iterator[Link]:
    """The links outside code, except those to other sites."""
    for match in _LINK.finditer(_blank(_CODE, _blank(_FENCE, text))):
        group = 1 if match[1] else 2
        address = match[group]
        if not address.startswith(("http://", "https://", "mailto:")):
            yield resolve(page.parent, page.name + address if address.startswith("#") else address, match.span(group))


def headings(text: str) -> dict[str, int]:
    """The anchor of each heading, as GitHub and mdBook derive it, with the heading's offset."""
    found = {}
    seen: Counter[str] = Counter()
    for match in _HEADING.finditer(_blank(_FENCE, text)):
        anchor = re.sub(r"[^\w -]", "", _LINK.sub("", match[1]).strip().lower()).replace(" ", "-")
        found[f"{anchor}-{seen[anchor]}" if seen[anchor] else anchor] = match.start()
        seen[anchor] += 1
    return found


def redirects(text: str) -> Iterator[tuple[Link, Link]]:
    """The old and the new address of each line of `RELEASED` that has both."""
    for line in _REDIRECT.finditer(text):
        yield resolve(Path(), line[1], line.span(1)), resolve(Path(), line[2], line.span(2))


def _blank(pattern: re.Pattern[str], text: str) -> str:
    """Replaces matches by spaces, so that offsets stay the same."""
    return pattern.sub(lambda match: " " * len(match[0]), text)
