"""Runs the commands of docs/guides/your-own-service.md, and compares its code with the examples."""

import os
import signal
import subprocess
import sys
import textwrap
from contextlib import suppress
from pathlib import Path

from harness import ROOT, blocks, dev_cluster, free_port, go, run, wait_for_port

PAGE = (ROOT / "docs/guides/your-own-service.md").read_text()


def test_page_code_is_that_of_the_examples():
    sources = {
        "go": ["examples/service/main.go", "examples/service/main_test.go"],
        "python": ["examples/python/service.py", "examples/python/test_service.py"],
    }
    for language, files in sources.items():
        text = "".join((ROOT / file).read_text() for file in files)
        assert len(blocks(PAGE, language)) >= 5
        for block in blocks(PAGE, language):
            assert any(textwrap.indent(block, indent * depth) in text for indent in ("\t", "    ") for depth in range(8)), block


def test_page_commands_print_what_the_page_shows(monkeypatch):
    register, serve_go, serve_python, call, unit_tests, explain = blocks(PAGE, "sh")
    [output], [console] = blocks(PAGE, "text"), blocks(PAGE, "console")
    for program in (go(), sys.executable):
        monkeypatch.setenv("PATH", str(Path(program).parent), prepend=":")
    monkeypatch.setenv("GOFLAGS", "-mod=readonly -buildvcs=false")
    monkeypatch.chdir(ROOT)
    run("bash", "-ec", unit_tests, timeout=300)
    with dev_cluster(nodes=1) as cluster:
        for name, value in cluster.env.items():
            monkeypatch.setenv(name, value)
        run("bash", "-ec", register, timeout=90)
        for serve in (serve_go, serve_python):
            ports = free_port(), free_port()
            flags = f" --tls 127.0.0.1:{ports[0]} --tokens 127.0.0.1:{ports[1]}"
            with subprocess.Popen(["bash", "-ec", serve.replace(" serve", f"{flags} serve")], process_group=0) as server:
                try:
                    for port in ports:
                        wait_for_port(server, port, seconds=120)
                    assert run("bash", "-ec", call.replace(" call", f"{flags} call"), timeout=120) == 2 * output
                finally:
                    with suppress(ProcessLookupError):
                        os.killpg(server.pid, signal.SIGTERM)
        assert "spiffe://example.org/orders" in run("bash", "-ec", explain)
        command, error = console.removeprefix("$ ").splitlines()
        assert run("bash", "-c", f"! {command} -timeout 30s 2>&1").strip() == error
