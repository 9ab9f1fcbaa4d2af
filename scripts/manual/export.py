"""Writes the manual as Markdown, for the package: export.py PROGRAMS OUT.

The copy has the references that the programs in the folder PROGRAMS print. Where a page that the last release names is gone, a short page leads on.
"""

import os
import shutil
import sys
from pathlib import Path

from pages import DOCS, RELEASED, read, redirects, with_references


def export(programs: Path, out: Path) -> None:
    shutil.copytree(DOCS, out)
    for page in out.glob("reference/*.md"):
        page.write_text(with_references(read(page), programs), encoding="utf-8")
    for old, new in redirects(read(RELEASED)):
        if old.path.exists():
            continue
        page = out / old.path.relative_to(DOCS)
        page.parent.mkdir(parents=True, exist_ok=True)
        text = read(page) if page.exists() else "# This page has moved\n"
        if old.anchor:
            text += f"\n## {old.anchor}\n"
        address = os.path.relpath(new.path, old.path.parent) + (f"#{new.anchor}" if new.anchor else "")
        page.write_text(f"{text}\nSee [{address}]({address}).\n", encoding="utf-8")


if __name__ == "__main__":
    export(Path(sys.argv[1]), Path(sys.argv[2]))
