"""The code blocks of docs/guides/mcp-clients.md#use-stock-software."""

import re
from types import SimpleNamespace

from processes import ROOT

PAGE = ROOT / "docs/guides/mcp-clients.md"
SECTION = PAGE.read_text().split("\n## Use stock software\n")[1].split("\n## ")[0]


def blocks(language: str) -> list[str]:
    found = re.findall(rf"^```{language}\n(.*?)^```$", SECTION, re.MULTILINE | re.DOTALL)
    assert found, f"{PAGE} has no block of {language}"
    return found


def _definitions() -> SimpleNamespace:
    names: dict[str, object] = {}
    for block in blocks("python"):
        exec(compile(block, PAGE, "exec"), names)  # noqa: S102 - the tests run the page's code
    return SimpleNamespace(**names)


# The functions and classes that the page defines.
python = _definitions()
