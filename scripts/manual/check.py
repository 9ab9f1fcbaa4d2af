"""Checks the links, the table of contents and the runbooks of the manual, as docs/contributing/manual.md describes."""

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from pages import (
    DOCS,
    RELEASED,
    SUMMARY,
    Link,
    headings,
    links,
    read,
    redirects,
    resolve,
)

# Stored data, other projects' text, and the broken links that test this program.
UNCHECKED = ("tests/fuzz/corpus/", "tests/samples/", "raft-store/tests/samples/", "tests/vectors/", "scripts/advisories.txt", "scripts/manual/test_")

PAGE = r"([\w/.-]+\.(?:md|json)\b(?:#[\w-]+)?)"
# A path below `docs`: written out, in a condition, or in the chart. Addresses of other sites match too, without the group.
NAMED = re.compile(rf"https?://\S+|(?:\bdocs/|runbook: \"(?!docs/)|docsUrl }}}}/){PAGE}")
RUNBOOK = re.compile(r"when-to-use-it what-you-need .+ check-that-it-worked( exceptions)?")


def main() -> int:
    listed = subprocess.check_output(["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"], text=True).split("\0")
    files = [Path(name) for name in listed if name.endswith(".md") or not name.startswith(UNCHECKED)]
    texts = {file: read(file) for file in files if file.is_file()}
    manual = {file: text for file, text in texts.items() if file.is_relative_to(DOCS) and file.suffix == ".md"}
    problems = [*broken_links(texts), *unlisted_pages(manual), *misshapen_runbooks(manual)]
    for problem in problems:
        print(problem, file=sys.stderr)
    print(f"manual: {len(manual)} pages, {len(problems)} problems")
    return 1 if problems else 0


def broken_links(texts: dict[Path, str]) -> Iterator[str]:
    anchors = {file: headings(text) for file, text in texts.items() if file.suffix == ".md"}
    redirected = {old.end for old, _ in redirects(texts[RELEASED])}
    for file, text in texts.items():
        found = [*named_paths(text), *(links(file, text) if file.suffix == ".md" else [])]
        for link in {link.end: link for link in found}.values():
            if file == RELEASED and link.end in redirected:
                continue
            if not link.path.exists():
                problem = "does not exist; correct the link"
            elif link.anchor and link.path in anchors and link.anchor not in anchors[link.path]:
                problem = f"has no heading #{link.anchor}; correct the link or restore the heading"
            else:
                continue
            line = text.count("\n", 0, link.start) + 1
            yield f"{file}:{line}: {link.path} {problem}"


def named_paths(text: str) -> Iterator[Link]:
    return (resolve(DOCS, match[1], match.span(1)) for match in NAMED.finditer(text) if match[1])


def unlisted_pages(manual: dict[Path, str]) -> Iterator[str]:
    chapters = {SUMMARY, *(link.path for link in links(SUMMARY, manual[SUMMARY]))}
    return (f"{page}: the page is missing from {SUMMARY}; add it there" for page in manual if page not in chapters)


def misshapen_runbooks(manual: dict[Path, str]) -> Iterator[str]:
    for page, text in manual.items():
        sections = " ".join(anchor for anchor, offset in headings(text).items() if text.startswith("## ", offset))
        if page.parent == DOCS / "runbooks" and not RUNBOOK.fullmatch(sections):
            yield f"{page}: the sections must be When to use it, What you need, the steps, Check that it worked, and then any Exceptions"


if __name__ == "__main__":
    sys.exit(main())
