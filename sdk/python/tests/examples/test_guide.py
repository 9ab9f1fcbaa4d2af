"""Runs the commands of docs/guides/ai-agents.md, and compares their output with what the page shows."""

import os
import re
import signal
import subprocess
from contextlib import suppress

from harness import ROOT, free_port, started

BUILD_COMMAND = "make setup-demo-swarm servers"


def test_guide_commands_print_what_the_page_shows():
    page = (ROOT / "docs/guides/ai-agents.md").read_text()
    ports = {port: str(free_port()) for port in ("8000", "8443", "9000")}
    page = re.sub(rf"\b({'|'.join(ports)})\b", lambda match: ports[match[1]], page)
    blocks = re.findall(r"^```(\w*)\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    script = "".join(text for language, text in blocks if language == "sh")
    assert BUILD_COMMAND in script
    script = script.replace(BUILD_COMMAND, "")
    with started("bash", "-e", "-c", script, cwd=ROOT, stderr=subprocess.STDOUT, process_group=0) as shell:
        try:
            output = shell.communicate(timeout=120)[0]
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGTERM)
    print(output)
    assert shell.returncode == 0
    shown = [text for language, text in blocks if language == "text"]
    assert len(shown) == 2
    for text in shown:
        # An abbreviated segment of an ID stands for any segment.
        assert re.search(re.sub(r"\w+…", r"\\w+", re.escape(text)), output), text
    assert len(re.findall(r"^PERMISSION_DENIED: .*revoked.*\nrefused$", output, re.MULTILINE)) == 2
    assert re.search(r"^User +alice$", output, re.MULTILINE)
    assert re.search(r'"task": ?"report-43"', output)
