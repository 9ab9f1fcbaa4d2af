"""All tests share one cluster, identity provider, MCP server and Envoy."""

import json
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import proxy
import pytest
from cluster import API, PROVIDER, Cluster
from processes import ROOT, has_line, is_listening, serving

# Stop the servers also after SIGTERM.
signal.signal(signal.SIGTERM, signal.default_int_handler)


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    folder = tmp_path_factory.mktemp("oauth")
    start = ["chancery", "dev", "-swarms", "-restartAfter", "0s", "-output", "json"]
    with (
        serving([PROVIDER, "provider"], os.environ, folder / "provider.log", has_line) as provider,
        serving(start, os.environ, folder / "dev.log", has_line) as summary,
        pytest.MonkeyPatch.context() as patch,
    ):
        dev = json.loads(summary)
        trust = dict.fromkeys(["SSL_CERT_FILE", "REQUESTS_CA_BUNDLE"], dev["issuer_ca"])
        for name, value in (trust | {"no_proxy": "*"}).items():
            patch.setenv(name, value)
        yield Cluster(dev, os.environ | dev["env"], provider.strip(), folder)


@pytest.fixture(scope="session")
def envoy(cluster: Cluster) -> Iterator[proxy.Envoy]:
    with proxy.start(cluster, cluster.dev["issuer_ca"]) as envoy:
        yield envoy


@pytest.fixture(scope="session")
def tool(cluster: Cluster) -> Iterator[str]:
    """The URL of examples/python/mcp_server.py."""
    command = [os.environ["EXAMPLES_PYTHON"], ROOT / "examples/python/mcp_server.py", "--issuer", cluster.issuer(), "--url", cluster.tool_url]
    with serving(command, cluster.env, cluster.folder / "tool.log", lambda _: is_listening(cluster.tool_port)):
        yield cluster.tool_url


@pytest.fixture(scope="session")
def wrong_api_tokens(cluster: Cluster) -> dict[str, str]:
    return cluster.wrong_tokens(API)


@pytest.fixture(scope="session")
def wrong_assertions(cluster: Cluster) -> dict[str, Path]:
    return cluster.wrong_assertions()
