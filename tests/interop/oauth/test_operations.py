"""Clients and verifiers continue to work after a key rotation and after a node has failed."""

import os
import signal
from pathlib import Path

import jwt
import pytest
import requests
from authlib.common.errors import AuthlibBaseError
from cluster import Agent, Cluster
from processes import LIMIT, eventually, run
from proxy import Envoy
from test_authlib import exchange, is_active, verify
from test_mcp import typescript

pytestmark = pytest.mark.usefixtures("tool")


def try_exchange(cluster: Cluster, agent: Agent) -> str | None:
    """Returns None if the node cannot issue now."""
    try:
        return exchange(cluster, agent.wag_file)["access_token"]
    except AuthlibBaseError as error:
        assert error.error in ("temporarily_unavailable", "slow_down")
    except requests.ConnectionError:
        pass
    return None


def key_id(token: str | None) -> str | None:
    return token and jwt.get_unverified_header(token)["kid"]


def test_rotation_old_and_new_tokens_are_accepted(cluster: Cluster, envoy: Envoy) -> None:
    agent = cluster.mint()
    assert typescript(cluster, agent.wag_file).returncode == 0
    new = cluster.json("localauthority", "access", "prepare")["prepared_authority"]["authority_id"]
    eventually("the prepared key", lambda: new in requests.get(f"{cluster.issuer()}/keys", timeout=LIMIT).text)
    assert key_id(exchange(cluster, agent.wag_file)["access_token"]) == key_id(agent.token) != new

    cluster.chancery("localauthority", "access", "activate", "-authorityID", new)
    token = eventually("a token of the new key", lambda: key_id(token := try_exchange(cluster, agent)) == new and token)
    eventually("Envoy to fetch the keys", lambda: envoy.call(token).ok)
    for one in (agent.token, token):
        assert verify(cluster, one)["sub"] == envoy.call(one).json()["x-subject"] == agent.id
        assert is_active(cluster, one)
    result = typescript(cluster, agent.wag_file)
    assert result.returncode == 0, result


def test_killed_leader_other_nodes_issue_and_verifiers_accept(cluster: Cluster, envoy: Envoy) -> None:
    agent = cluster.mint()
    leader = cluster.json("cluster", "status")["leader"]
    [node] = (node for node in cluster.dev["nodes"] if node["id"] == leader)
    pid = int(Path(node["pid_file"]).read_text())
    os.kill(pid, signal.SIGKILL)
    try:
        # Until then its port still accepts connections.
        eventually("the node to end", lambda: not Path(f"/proc/{pid}").exists())
        assert verify(cluster, agent.token)["sub"] == envoy.call(agent.token).json()["x-subject"] == agent.id
        # The issuer's port passes each connection to the next node.
        for _ in cluster.dev["nodes"]:
            token = eventually("a token", lambda: try_exchange(cluster, agent))
            eventually("Envoy to accept it", lambda token=token: envoy.call(token).ok)
            assert verify(cluster, token)["sub"] == agent.id
        eventually("a call of the MCP server", lambda: typescript(cluster, agent.wag_file).returncode == 0)
    finally:
        os.kill(cluster.dev["pid"], signal.SIGUSR1)
        check = ["chancery", "healthcheck", "-socketPath", node["socket"]]
        eventually("the node to start again", lambda: run(check, cluster.env).returncode == 0)
