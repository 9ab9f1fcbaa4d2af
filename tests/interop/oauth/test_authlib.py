"""Authlib as a client and as a verifier, with the code of docs/guides/mcp-clients.md."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import guide
import pytest
import requests
from authlib.common.errors import AuthlibBaseError
from authlib.oauth2.rfc6750 import InsufficientScopeError
from authlib.oauth2.rfc8414 import AuthorizationServerMetadata, get_well_known_url
from cluster import API, PARTNER, Cluster, claims
from processes import LIMIT, eventually
from proxy import Envoy


def exchange(cluster: Cluster, wag: Path, resource: str = API, scope: str | None = None) -> dict[str, Any]:
    with guide.python.agent_session(cluster.issuer(), wag, resource, scope) as session:
        return session.refresh_token()


def verify(cluster: Cluster, token: str, scope: str = "read") -> dict[str, Any]:
    return guide.python.Verifier(cluster.issuer(), API).verify(token, scope)


def is_active(cluster: Cluster, token: str) -> bool:
    return guide.python.is_active(f"{cluster.issuer()}/introspect", token)


def error_of(function: Any, *arguments: object) -> str | None:
    try:
        function(*arguments)
    except AuthlibBaseError as error:
        return error.error
    return None


def test_metadata_at_each_location_is_valid(cluster: Cluster) -> None:
    issuer = cluster.issuer()
    for url in (
        get_well_known_url(issuer, external=True),
        f"{issuer}/.well-known/oauth-authorization-server",
        f"{issuer}/.well-known/openid-configuration",
    ):
        metadata = AuthorizationServerMetadata(requests.get(url, timeout=LIMIT).json())
        metadata.validate()
        assert (metadata.issuer, metadata.token_endpoint, metadata.jwks_uri) == (issuer, f"{issuer}/token", f"{issuer}/keys")
        assert metadata.introspection_endpoint == f"{cluster.issuer()}/introspect"
        assert metadata.grant_types_supported == ["urn:ietf:params:oauth:grant-type:jwt-bearer"]
    assert 400 <= requests.get(metadata.authorization_endpoint, timeout=LIMIT).status_code < 500


def test_exchange_wag_returns_token_that_ends_no_later(cluster: Cluster) -> None:
    agent = cluster.mint("-ttl", "2m")
    answer = exchange(cluster, agent.wag_file)
    assert (answer["token_type"], answer["scope"]) == ("Bearer", "read write")
    assert 0 < answer["expires_in"] <= 120
    assert "refresh_token" not in answer
    token = verify(cluster, answer["access_token"], "write")
    assert (token["sub"], token["client_id"], token["aud"]) == (agent.id, agent.id, API)
    assert token["exp"] <= claims(agent.read("wag"))["exp"]
    assert "act" not in token


def test_exchange_wag_with_endpoint_as_audience_returns_token(cluster: Cluster) -> None:
    agent = cluster.mint(audience=f"{cluster.issuer()}/token")
    assert verify(cluster, exchange(cluster, agent.wag_file)["access_token"])["sub"] == agent.id


def test_exchange_narrower_scope_returns_token_with_only_that(cluster: Cluster) -> None:
    token = exchange(cluster, cluster.mint().wag_file, scope="read")["access_token"]
    assert verify(cluster, token)["scope"] == "read"
    with pytest.raises(InsufficientScopeError):
        verify(cluster, token, "write")


def test_exchange_more_than_the_agents_rights_is_refused(cluster: Cluster) -> None:
    child = cluster.mint("-scope", "read", "-resource", API, parent=cluster.mint()).wag_file
    assert exchange(cluster, child)["scope"] == "read"
    assert error_of(exchange, cluster, child, API, "read write") == "invalid_scope"
    assert error_of(exchange, cluster, child, API, "admin") == "invalid_scope"
    for resource in (cluster.tool_url, PARTNER, f"{API}/below", f"{API}.partner.example", None, [API, cluster.tool_url]):
        assert error_of(exchange, cluster, child, resource) == "invalid_target", resource


def test_exchange_wrong_assertion_is_invalid_grant(cluster: Cluster, wrong_assertions: dict[str, Path]) -> None:
    errors = {name: error_of(exchange, cluster, file) for name, file in wrong_assertions.items()}
    assert errors == dict.fromkeys(wrong_assertions, "invalid_grant")


def test_exchange_for_user_names_user_and_agents(cluster: Cluster) -> None:
    parent = cluster.mint_for("alice", "read")
    child = cluster.mint(parent=parent)
    token = verify(cluster, exchange(cluster, child.wag_file)["access_token"])
    assert (token["sub"], token["client_id"], token["scope"]) == ("alice", child.id, "read")
    assert token["sub_id"] == {"format": "iss_sub", "iss": cluster.provider, "sub": "alice"}
    assert token["act"] == {"sub": child.id, "act": {"sub": parent.id}}
    assert error_of(exchange, cluster, child.wag_file, API, "write") == "invalid_scope"


def test_exchange_many_at_once_returns_each_its_own_token(cluster: Cluster) -> None:
    agents = [cluster.mint() for _ in range(4)]
    wanted = [(agent, resource, scope) for agent in agents for resource in (API, cluster.tool_url) for scope in ("read", "write")] * 2
    with ThreadPoolExecutor(16) as pool:
        tokens = list(pool.map(lambda one: exchange(cluster, one[0].wag_file, *one[1:])["access_token"], wanted))
    verifiers = {resource: guide.python.Verifier(cluster.issuer(), resource) for resource in (API, cluster.tool_url)}
    for (agent, resource, scope), token in zip(wanted, tokens, strict=True):
        verified = verifiers[resource].verify(token, scope)
        assert (verified["sub"], verified["scope"]) == (agent.id, scope)
    assert len({claims(token)["jti"] for token in tokens}) == len(wanted)


def test_session_after_renewal_uses_the_new_wag(cluster: Cluster, envoy: Envoy) -> None:
    agent = cluster.mint("-ttl", "3s", "-lifetime", "10m")
    expired = agent.folder.parent / "expired"
    expired.write_text(agent.read("wag"))

    with guide.python.agent_session(cluster.issuer(), agent.wag_file, API) as session:

        def renew_and_call() -> bool:
            cluster.chancery("swarm", "renew", agent.folder)
            assert session.get(envoy.url).json()["x-subject"] == agent.id
            return error_of(exchange, cluster, expired) == "invalid_grant"

        eventually("the first WAG to expire", renew_and_call)
        assert claims(session.token["access_token"])["exp"] > claims(expired.read_text())["exp"]


def test_verify_token_from_mint_is_accepted(cluster: Cluster) -> None:
    agent = cluster.mint()
    assert verify(cluster, agent.token)["sub"] == agent.id


def test_verify_wrong_token_is_invalid(cluster: Cluster, wrong_api_tokens: dict[str, str]) -> None:
    errors = {name: error_of(verify, cluster, token) for name, token in wrong_api_tokens.items()}
    assert errors == dict.fromkeys(wrong_api_tokens, "invalid_token")


def test_revoke_task_ends_exchange_and_introspection_but_not_signatures(cluster: Cluster, envoy: Envoy) -> None:
    agent, bystander = cluster.mint(task="survey"), cluster.mint(task="survey-2")
    tokens = [agent.token, exchange(cluster, agent.wag_file)["access_token"]]
    assert all(is_active(cluster, token) for token in tokens)
    cluster.chancery("swarm", "revoke", "main", "-task", "survey")
    # The issuer's port passes each connection to the next node.
    for _ in cluster.dev["nodes"]:
        assert error_of(exchange, cluster, agent.wag_file) == "invalid_grant"
    for token in tokens:
        assert not any(is_active(cluster, token) for _ in cluster.dev["nodes"])
        assert verify(cluster, token)["sub"] == envoy.call(token).json()["x-subject"] == agent.id
    assert is_active(cluster, exchange(cluster, bystander.wag_file)["access_token"])


def test_revoke_user_ends_only_that_users_agents(cluster: Cluster) -> None:
    child, bystander = cluster.mint(parent=cluster.mint_for("carol")), cluster.mint_for("bob")
    assert is_active(cluster, child.token)
    cluster.chancery("swarm", "revoke", "main", "-user", "carol")
    assert error_of(exchange, cluster, child.wag_file) == "invalid_grant"
    assert not is_active(cluster, child.token)
    assert is_active(cluster, exchange(cluster, bystander.wag_file)["access_token"])
