"""Draws the ratios of the tables that `make compare` writes as a bar chart."""

import math
import re
from html import escape
from pathlib import Path

DOCS = Path(__file__).resolve().parents[2] / "docs"
# In pixels: the height of a row, the position of the ratio 1, and the length of a factor of ten.
ROW, EQUAL, DECADE = 26, 500, 200


def ratios(page: str) -> list[tuple[str, float]]:
    """A real host and each operation, with the ratio to SPIRE on SQLite."""
    hosts = re.findall(r"^\|(?:[^|\n]+\|){3} \*\*([\d.]+)\*\* ", section(page, "hosts"), re.MULTILINE)
    operations = re.findall(r"^\| ([^|]+) \|(?:[^|\n]+\|){4} \*\*([\d.]+)\*\* ", section(page, "spire"), re.MULTILINE)
    rows = [*(("a real host with 15 X.509-SVIDs", ratio) for ratio in hosts), *operations]
    return [(name.replace("`", ""), float(ratio)) for name, ratio in rows]


def section(page: str, name: str) -> str:
    return page.split(f"<!-- {name} -->")[1].split(f"<!-- end {name} -->")[0]


def chart(rows: list[tuple[str, float]]) -> str:
    """An SVG image with a logarithmic scale."""
    height = ROW * (len(rows) + 2)
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="840" height="{height}" font-family="sans-serif" font-size="13">',
        '<rect width="100%" height="100%" fill="white"/>',
        f'<text x="{EQUAL - 8}" y="22" text-anchor="end" font-weight="bold">SPIRE is cheaper</text>',
        f'<text x="{EQUAL + 8}" y="22" font-weight="bold">Chancery is cheaper (log scale)</text>',
    ]
    for number, (name, ratio) in enumerate(rows):
        top, end = 38 + ROW * number, EQUAL + round(DECADE * math.log10(ratio))
        colour = "#2166ac" if ratio >= 1 else "#d6604d"
        lines += [
            f'<text x="10" y="{top + 14}">{escape(name)}</text>',
            f'<rect x="{min(end, EQUAL)}" y="{top}" width="{abs(end - EQUAL)}" height="18" fill="{colour}"/>',
            f'<text x="{max(end, EQUAL) + 6}" y="{top + 14}">{ratio:g}</text>',
        ]
    return "\n".join([*lines, f'<path d="M{EQUAL} 8V{height - 8}" stroke="black"/>', "</svg>", ""])


if __name__ == "__main__":
    found = ratios((DOCS / "contributing/benchmarks.md").read_text(encoding="utf-8"))
    if not found:
        raise SystemExit("error: docs/contributing/benchmarks.md has no ratios; run `make compare` first")
    (DOCS / "images/spire.svg").write_text(chart(found), encoding="utf-8")
