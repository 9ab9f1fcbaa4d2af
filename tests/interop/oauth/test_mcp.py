"""The official MCP SDKs call examples/python/mcp_server.py, with only the token endpoint."""

import asyncio
import json
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import guide
import pytest
import requests
from cluster import API, Cluster
from mcp.client.oauth import OAuthError
from processes import LIMIT, run

CLIENT = Path(os.environ["TYPESCRIPT_EXAMPLE"]) / "dist/client.js"


def typescript(cluster: Cluster, wag: Path, *flags: str, swarm: str = "main", name: str = "search") -> subprocess.CompletedProcess[str]:
    command = ["node", CLIENT, "--issuer", cluster.issuer(swarm), "--wag", wag, *flags, cluster.tool_url, name, '{"text": "tides"}']
    return run(command, cluster.env | {"NODE_EXTRA_CA_CERTS": cluster.dev["issuer_ca"]})


def python(cluster: Cluster, wag: Path, scopes: list[str]) -> str:
    async def call() -> str:
        async with guide.python.mcp_client(cluster.issuer(), wag, cluster.tool_url, scopes) as client:
            return (await client.call_tool("search", {"text": "tides"})).content[0].text

    return asyncio.run(asyncio.wait_for(call(), LIMIT))


def last_call(cluster: Cluster) -> dict[str, str]:
    return json.loads((cluster.folder / "tool.out").read_text().splitlines()[-1])


def assert_refused(result: subprocess.CompletedProcess[str], reason: str) -> None:
    assert (result.returncode, result.stdout) == (1, ""), result
    assert reason in result.stderr, result


pytestmark = pytest.mark.usefixtures("tool")


def test_typescript_call_reaches_tool_as_the_agent(cluster: Cluster) -> None:
    agent = cluster.mint("-scope", "read")
    result = typescript(cluster, agent.wag_file)
    assert (result.stdout, result.stderr) == ("searched for 'tides' on behalf of no user\n", "")
    assert last_call(cluster)["agent"] == agent.id


def test_typescript_call_for_user_is_traced_to_user(cluster: Cluster) -> None:
    child = cluster.mint(parent=cluster.mint_for("alice"))
    result = typescript(cluster, child.wag_file)
    assert (result.stdout, result.stderr) == ("searched for 'tides' on behalf of alice\n", "")
    trace = cluster.chancery("audit", "trace", "-jti", last_call(cluster)["jti"])
    assert child.id in trace
    assert "alice" in trace


def test_typescript_call_beyond_the_agents_rights_is_refused(cluster: Cluster) -> None:
    reader = cluster.mint("-scope", "read").wag_file
    assert_refused(typescript(cluster, reader, "--scope", "read write"), "invalid_scope")
    assert_refused(typescript(cluster, reader, name="publish"), "scope")
    assert_refused(typescript(cluster, cluster.mint("-resource", API).wag_file), "invalid_target")


def test_typescript_call_with_wrong_assertion_is_invalid_grant(cluster: Cluster, wrong_assertions: dict[str, Path]) -> None:
    with ThreadPoolExecutor(2) as pool:
        for result in pool.map(lambda file: typescript(cluster, file), wrong_assertions.values()):
            assert_refused(result, "invalid_grant")


def test_typescript_call_if_tool_names_another_issuer_is_refused_by_client(cluster: Cluster) -> None:
    result = typescript(cluster, cluster.mint(swarm="other").wag_file, swarm="other")
    assert_refused(result, "Authorization server mismatch")


def test_python_call_reaches_tool_with_and_without_user(cluster: Cluster) -> None:
    for agent, user in ((cluster.mint(), "no user"), (cluster.mint_for("bob"), "bob")):
        assert python(cluster, agent.wag_file, []) == f"searched for 'tides' on behalf of {user}"
        assert last_call(cluster)["agent"] == agent.id


def test_python_call_with_wrong_grant_is_refused(cluster: Cluster, wrong_assertions: dict[str, Path]) -> None:
    for wag, scopes, error in (
        (cluster.mint("-scope", "read").wag_file, ["read", "write"], "invalid_scope"),
        (cluster.mint("-resource", API).wag_file, [], "invalid_target"),
        *((file, [], "invalid_grant") for file in wrong_assertions.values()),
    ):
        with pytest.raises(OAuthError, match=error):
            python(cluster, wag, scopes)


def test_tool_with_wrong_token_answers_401(cluster: Cluster, tool: str) -> None:
    def status(token: str) -> int:
        return requests.post(tool, json={}, headers={"Authorization": f"Bearer {token}"}, timeout=LIMIT).status_code

    tokens = cluster.wrong_tokens(tool)
    assert {name: status(token) for name, token in tokens.items()} == dict.fromkeys(tokens, 401)
    assert status(cluster.mint(resource=tool).token) != 401
