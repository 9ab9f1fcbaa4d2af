"""The commands and excerpts of docs/guides/mcp-clients.md."""

import os
import re
import textwrap
from pathlib import Path

import guide
import proxy
from cluster import Cluster
from processes import ROOT, free_port, output


def test_commands_print_what_the_page_shows(cluster: Cluster, tmp_path: Path) -> None:
    ports = {port: str(free_port()) for port in ("8000", "8080", "8081")}

    def with_free_ports(text: str) -> str:
        return re.sub(rf"\b({'|'.join(ports)})\b", lambda port: ports[port[0]], text)

    config = tmp_path / "envoy.yaml"
    config.write_text(with_free_ports(proxy.CONFIG.read_text()))
    # The script `run` has built the example in the cache.
    script = with_free_ports("".join(block for block in guide.blocks("sh") if "npm install" not in block))
    script = script.replace("examples/typescript", os.environ["TYPESCRIPT_EXAMPLE"]).replace("examples/envoy/access-tokens.yaml", str(config))
    start = f"set -eu; cd '{ROOT}'; trap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT\n"
    start += f'PATH="{Path(os.environ["EXAMPLES_PYTHON"]).parent}:$PATH"\n'
    printed = output(["bash", "-c", start + script], cluster.env | {"TMPDIR": str(tmp_path)})
    for block in guide.blocks("text"):
        assert block.strip() in printed


def test_excerpts_match_the_examples() -> None:
    [identity], [provider] = guide.blocks("ts"), guide.blocks("yaml")
    assert identity in (ROOT / "examples/typescript/client.ts").read_text()
    # Two more lines call the function and pass on its result.
    assert len(identity.splitlines()) + 2 <= 10
    assert textwrap.indent(provider, " " * 26) in proxy.CONFIG.read_text()
