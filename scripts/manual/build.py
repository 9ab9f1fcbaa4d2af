"""Builds the manual as a site: build.py MDBOOK PROGRAMS OUT.

mdBook reads a copy of the pages, with the references that the programs in the folder PROGRAMS print. The copy also has the other files that the pages
link to, so the site needs no repository.
"""

import html
import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from pages import (
    CONTRIBUTING,
    DOCS,
    RELEASED,
    SUMMARY,
    links,
    read,
    redirects,
    with_references,
)

REDIRECT = """<!DOCTYPE html>
<html lang="en">
<meta charset="utf-8">
<title>Chancery manual</title>
<script>
const targets = {targets};
location.replace(targets[location.hash] || targets[""].split("#")[0] + location.hash);
</script>
<a href="{default}">Continue to the page</a>
</html>
"""


def main(mdbook: str, programs: Path, out: Path) -> None:
    with tempfile.TemporaryDirectory() as book:
        shutil.copy(Path(__file__).with_name("book.toml"), book)
        copy_pages(Path(book, "src"), programs)
        subprocess.run([mdbook, "build", book, "--dest-dir", out.resolve()], check=True)
    write_redirects(out)
    print(out / "index.html")


def copy_pages(source: Path, programs: Path) -> None:
    """Copies the table of contents, and everything that its links lead to."""
    queue = [SUMMARY]
    # mdBook renders only chapters, so the pages that are not for users go below one folded entry.
    more_chapters = "\n---\n\n- [For contributors]()\n"
    for path in queue:
        copy = source / place(path)
        copy.parent.mkdir(parents=True, exist_ok=True)
        if path.is_dir():
            copy.write_text("".join(f"{file}\n" for file in sorted(path.rglob("*")) if file.is_file()), encoding="utf-8")
        elif path.suffix != ".md":
            shutil.copyfile(path, copy)
        else:
            text = with_references(read(path), programs)
            for link in reversed(list(links(path, text))):
                target = link.path / "README.md" if (link.path / "README.md").exists() else link.path
                if target not in queue:
                    queue.append(target)
                # The table of contents is no chapter; the site shows it beside each page.
                to = place(DOCS / "README.md" if target == SUMMARY else target)
                text = text[: link.start] + address(place(path).parent, to, link.anchor) + text[link.end :]
            copy.write_text(text, encoding="utf-8")
            if path.is_relative_to(CONTRIBUTING) or not path.is_relative_to(DOCS):
                more_chapters += f"  - [{path}]({place(path)})\n"
    with (source / place(SUMMARY)).open("a", encoding="utf-8") as summary:
        summary.write(more_chapters)


def write_redirects(out: Path) -> None:
    """Writes a redirect for each page, and for the released addresses that have moved."""
    pages = {page: {"": (page, "")} for page in DOCS.rglob("*.md") if page != SUMMARY}
    for old, new in redirects(read(RELEASED)):
        targets = pages.setdefault(old.path, {"": (new.path, "")})
        targets[f"#{old.anchor}" if old.anchor else ""] = (new.path, new.anchor)
    for page, targets in pages.items():
        write_redirect(page, targets, out)


def write_redirect(page: Path, targets: dict[str, tuple[Path, str]], out: Path) -> None:
    """Alerts link to `PAGE.md#anchor`. A folder of that name leads to the HTML page on any static web server."""
    folder = page.relative_to(DOCS)
    addresses = {old: address(folder, place(path).with_suffix(".html"), anchor) for old, (path, anchor) in targets.items()}
    redirect = REDIRECT.format(targets=json.dumps(addresses), default=html.escape(addresses[""]))
    (out / folder).mkdir(parents=True, exist_ok=True)
    (out / folder / "index.html").write_text(redirect, encoding="utf-8")


def place(path: Path) -> Path:
    """Where a file of the repository is in the book. Source files end in `.txt`, so that browsers show them."""
    if path.name == "README.md":
        path = path.with_name("index.md")
    if path.is_relative_to(DOCS):
        return path.relative_to(DOCS)
    return Path("repository", path if path.suffix == ".md" else f"{path}.txt")


def address(folder: Path, target: Path, anchor: str) -> str:
    return os.path.relpath(target, folder) + (f"#{anchor}" if anchor else "")


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]), Path(sys.argv[3]))
