"""Runs check.py, exports the manual and writes the redirects, for small repositories."""

import contextlib
import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from build import write_redirects
from export import export

RELEASED = ".config/released-doc-paths.txt"
VALID = {
    RELEASED: "docs/b.md\ndocs/old.md#keys -> docs/a.md#the-cas-keys\n",
    "docs/SUMMARY.md": "[A](a.md)\n[B](b.md)\n[K](reference/k.md)\n[R](runbooks/r.md)\n",
    "docs/a.md": "# A\n## The `CA`'s keys\n## A\n[1](#a-1) `[2](no.md)` [3](https://example.org/docs/no.md)\n```sh\n# comment\n[4](no.md)\n```\n",
    "docs/b.md": "",
    "docs/contributing/README.md": "[C](c.md)\n",
    "docs/contributing/c.md": "[K](../reference/k.md#generated)\n",
    "docs/reference/k.md": "# K\n\n> `chancery reference keys` prints the list.\n",
    "bin/chancery": "#!/bin/sh\necho '## Generated'\n",
    "docs/runbooks/r.md": "# R\n## When to use it\n## What you need\n## Steps\n## Check that it worked\n## Exceptions\n### One\n",
}


def create(root: str, files: dict[str, str]) -> None:
    for name, text in files.items():
        Path(root, name).parent.mkdir(parents=True, exist_ok=True)
        Path(root, name).write_text(text)
    Path(root, "bin/chancery").chmod(0o755)


def check(changes: dict[str, str], *arguments: str) -> tuple[int, str]:
    # In a git hook, these variables name the real repository.
    env = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
    with tempfile.TemporaryDirectory() as root:
        subprocess.run(["git", "init", root], env=env, check=True, capture_output=True)
        create(root, VALID | changes)
        command = [sys.executable, "-B", str(Path(__file__).with_name("check.py")), *arguments]
        result = subprocess.run(command, cwd=root, env=env, check=False, capture_output=True, text=True)
        return result.returncode, result.stderr


class CheckTest(unittest.TestCase):
    def test_check_valid_manual_passes(self) -> None:
        self.assertEqual(check({}), (0, ""))
        self.assertEqual(check({}, "bin"), (0, ""))

    def test_check_each_problem_fails_with_its_place(self) -> None:
        for name, text, expected in [
            ("docs/b.md", "\n[x](no.md)", "docs/b.md:2: docs/no.md does not exist"),
            ("docs/b.md", "[x]: ../no.rs", "docs/b.md:1: no.rs does not exist"),
            ("docs/b.md", "[x](a.md#comment)", "docs/a.md has no heading #comment"),
            ("main.rs", '"see docs/no.md."', "main.rs:1: docs/no.md does not exist"),
            ("main.rs", 'runbook: "a.md#no";', "main.rs:1: docs/a.md has no heading #no"),
            ("chart.yaml", "{{ .docsUrl }}/old.md", "chart.yaml:1: docs/old.md does not exist"),
            (RELEASED, "docs/old.md#keys\n", "paths.txt:1: docs/old.md does not exist"),
            (RELEASED, "docs/a.md#no\n", "paths.txt:1: docs/a.md has no heading #no"),
            (RELEASED, "docs/old.md -> docs/a.md#no\n", "paths.txt:1: docs/a.md has no heading #no"),
            ("docs/runbooks/r.md", "# R\n## When to use it\n## What you need\n## Steps\n", "docs/runbooks/r.md: the sections must be"),
            ("docs/new.md", "# New\n", "docs/new.md: the page is missing from docs/SUMMARY.md"),
            ("docs/contributing/new.md", "# New\n", "the page is missing from docs/contributing/README.md"),
            ("docs/b.md", "[x](reference/k.md#no)", "docs/reference/k.md has no heading #no"),
            ("bin/chancery", "#!/bin/sh\necho '## Generated'; echo '[x](no.md)'\n", "docs/reference/no.md does not exist"),
        ]:
            with self.subTest(expected):
                code, errors = check({name: text}, "bin")
                self.assertEqual(code, 1)
                self.assertIn(expected, errors)


class RedirectTest(unittest.TestCase):
    def test_write_redirects_leads_released_addresses_to_their_pages(self) -> None:
        with tempfile.TemporaryDirectory() as root, contextlib.chdir(root):
            create(root, VALID)
            write_redirects(Path("site"))
            self.assertIn('{"": "../b.html"}', Path("site/b.md/index.html").read_text())
            self.assertIn('{"": "../a.html", "#keys": "../a.html#the-cas-keys"}', Path("site/old.md/index.html").read_text())

    def test_export_has_the_references_and_the_released_addresses(self) -> None:
        with tempfile.TemporaryDirectory() as root, contextlib.chdir(root):
            create(root, VALID)
            export(Path("bin"), Path("package"))
            self.assertEqual(Path("package/reference/k.md").read_text(), "# K\n\n## Generated\n")
            self.assertIn("## keys\n\nSee [a.md#the-cas-keys](a.md#the-cas-keys).", Path("package/old.md").read_text())
