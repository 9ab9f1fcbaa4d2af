"""Envoy's `jwt_authn` with examples/envoy/access-tokens.yaml."""

import proxy
import requests
from cluster import Cluster, claims
from processes import LIMIT
from proxy import Envoy


def test_call_by_agent_forwards_its_id_and_no_token(cluster: Cluster, envoy: Envoy) -> None:
    agent = cluster.mint()
    headers = envoy.call(agent.token).json()
    assert (headers["x-subject"], headers["x-token-id"]) == (agent.id, claims(agent.token)["jti"])
    assert not {"x-actor", "authorization"} & headers.keys()


def test_call_for_user_forwards_user_and_calling_agent(cluster: Cluster, envoy: Envoy) -> None:
    child = cluster.mint(parent=cluster.mint_for("alice"))
    headers = envoy.call(child.token).json()
    assert (headers["x-subject"], headers["x-actor"]) == ("alice", child.id)


def test_call_with_own_identity_headers_loses_them(cluster: Cluster, envoy: Envoy) -> None:
    agent = cluster.mint()
    headers = envoy.call(agent.token, headers={"x-subject": "alice", "x-actor": "someone"}).json()
    assert (headers["x-subject"], headers.get("x-actor")) == (agent.id, None)


def test_call_without_the_methods_scope_is_forbidden(cluster: Cluster, envoy: Envoy) -> None:
    reader, writer = cluster.mint("-scope", "read").token, cluster.mint().token
    assert [envoy.call(token, method).status_code for token in (reader, writer) for method in ("GET", "POST")] == [200, 403, 200, 200]


def test_call_with_wrong_token_is_refused(envoy: Envoy, wrong_api_tokens: dict[str, str]) -> None:
    statuses = {name: envoy.call(token).status_code for name, token in wrong_api_tokens.items()}
    assert statuses == dict.fromkeys(wrong_api_tokens, 401) | {"another resource": 403}


def test_call_with_token_in_query_is_refused(cluster: Cluster, envoy: Envoy) -> None:
    assert requests.get(envoy.url, params={"access_token": cluster.mint().token}, timeout=LIMIT).status_code == 401


def test_call_if_issuers_certificate_is_untrusted_is_refused(cluster: Cluster) -> None:
    with proxy.start(cluster, trusted_ca=cluster.dev["bundle"]) as envoy:
        response = envoy.call(cluster.mint().token)
    assert (response.status_code, response.text) == (401, "Jwks remote fetch is failed")
