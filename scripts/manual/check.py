"""Checks the links, the tables of contents and the runbooks of the manual: check.py [PROGRAMS].

With the folder of the programs, it also checks the links from and to the generated references. See docs/contributing/manual.md.
"""

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from pages import (
    CONTRIBUTING,
    DOCS,
    RELEASED,
    SUMMARY,
    Link,
    has_placeholder,
    headings,
    links,
    read,
    redirects,
    resolve,
    with_references,
)

# Stored data, other projects' text, and the broken links that test this program.
UNCHECKED = ("tests/fuzz/corpus/", "tests/samples/", "raft-store/tests/samples/", "tests/vectors/", "scripts/advisories.txt", "scripts/manual/test_")

PAGE = r"([\w/.-]+\.(?:md|json)\b(?:#[\w-]+)?)"
# A path below `docs`: written out, in a condition, or in the chart. Addresses of other sites match too, without the group.
NAMED = re.compile(rf"https?://\S+|(?:\bdocs/|runbook: \"(?!docs/)|docsUrl }}}}/){PAGE}")
RUNBOOK = re.compile(r"when-to-use-it what-you-need .+ check-that-it-worked( .+)?")


def main(programs: Path | None) -> int:
    listed = subprocess.check_output(["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"], text=True).split("\0")
    files = [Path(name) for name in listed if name.endswith(".md") or not name.startswith(UNCHECKED)]
    texts = {file: read(file) for file in files if file.is_file()}
    if programs:
        texts |= {file: with_references(text, programs) for file, text in texts.items() if file.parent == DOCS / "reference"}
    manual = {file: text for file, text in texts.items() if file.is_relative_to(DOCS) and file.suffix == ".md"}
    problems = [*broken_links(texts), *unlisted_pages(manual), *misshapen_runbooks(manual)]
    for problem in problems:
        print(problem, file=sys.stderr)
    print(f"manual: {len(manual)} pages, {len(problems)} problems")
    return 1 if problems else 0


def broken_links(texts: dict[Path, str]) -> Iterator[str]:
    anchors = {file: headings(text) for file, text in texts.items() if file.suffix == ".md" and not has_placeholder(text)}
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
    of_contributors = CONTRIBUTING / "README.md"
    listed = {index: {index, *(link.path for link in links(index, manual[index]))} for index in (SUMMARY, of_contributors)}
    for page in manual:
        index = of_contributors if page.is_relative_to(CONTRIBUTING) else SUMMARY
        if page not in listed[index]:
            yield f"{page}: the page is missing from {index}; add it there"


def misshapen_runbooks(manual: dict[Path, str]) -> Iterator[str]:
    for page, text in manual.items():
        sections = " ".join(anchor for anchor, offset in headings(text).items() if text.startswith("## ", offset))
        if page.parent == DOCS / "runbooks" and not RUNBOOK.fullmatch(sections):
            yield f"{page}: the sections must be When to use it, What you need, the steps, and Check that it worked; rules and exceptions may follow"


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]) if sys.argv[1:] else None))
