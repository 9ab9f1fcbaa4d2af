"""Runs the commands of docs/guides/swarms.md, and compares their output with what the page shows."""

import os
import re
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from harness import ROOT, blocks, free_port, shows, started


def test_guide_commands_print_what_the_page_shows(cluster, monkeypatch):
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=":")
    page = (ROOT / "docs/guides/swarms.md").read_text().split("\n## Try it\n")[1].split("\n## ")[0]
    ports = {port: str(free_port()) for port in ("8000", "8443")}
    page = re.sub(rf"\b({'|'.join(ports)})\b", lambda match: ports[match[1]], page)
    script = "".join(blocks(page, "sh"))
    with started("bash", "-e", "-c", script, cwd=ROOT, stderr=subprocess.STDOUT, process_group=0) as shell:
        try:
            output = shell.communicate(timeout=120)[0]
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGTERM)
    print(output)
    assert shell.returncode == 0
    shown = blocks(page, "text")
    assert len(shown) == 2
    for text in shown:
        assert shows(output, text), text
    assert len(re.findall(r"^PERMISSION_DENIED: .*revoked.*\nrefused$", output, re.MULTILINE)) == 2
    assert re.search(r"^User +alice$", output, re.MULTILINE)
    assert re.search(r'"task": ?"report-43"', output)
