"""The verifiers and the middleware, with tokens that the tests sign."""

import asyncio
import base64
import json
import time
import traceback

import httpx2
import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from jwt.algorithms import ECAlgorithm
from mcp.server.mcpserver import MCPServer
from starlette.applications import Starlette
from starlette.middleware.cors import CORSMiddleware
from starlette.routing import Mount

from chancery_sdk import (
    AccessTokenVerifier,
    CannotVerifyError,
    ConfigurationError,
    InvalidTokenError,
    WitVerifier,
    _issuer_keys,
    _messages,
    revocations,
)
from chancery_sdk._proofs import proof_token
from chancery_sdk.mcp import McpAuthMiddleware, transport_security

pytestmark = pytest.mark.anyio
ISSUER, RESOURCE, AGENT = "https://issuer.test/oauth/s", "https://tool.test/mcp", "spiffe://example.org/swarm/s/t/a"
KEY = ec.generate_private_key(ec.SECP256R1())
JWK = ECAlgorithm.to_jwk(KEY.public_key(), as_dict=True) | {"kid": "k", "alg": "ES256"}
JWKS = json.dumps({"keys": [JWK]}).encode()
ODD_VALUES = [None, True, -1, 1e999, float("nan"), "", "x", "\ud800", [], [[]], {}, {"jwk": 1}, 10**30]


def sign(claims, header):
    signed = b".".join(base64.urlsafe_b64encode(json.dumps(part).encode()).rstrip(b"=") for part in (header, claims))
    return (signed + b"." + base64.urlsafe_b64encode(ECAlgorithm(ECAlgorithm.SHA256).sign(signed, KEY)).rstrip(b"=")).decode()


def token(header=None, **changes):
    claims = {"iss": ISSUER, "sub": AGENT, "client_id": AGENT, "aud": RESOURCE, "scope": "read", "jti": "j", "iat": 1}
    return sign(claims | {"exp": int(time.time()) + 60} | changes, {"alg": "ES256", "typ": "at+jwt", "kid": "k"} | (header or {}))


@pytest.fixture
async def verifier(monkeypatch):
    """A verifier with a current, empty list of revocations and no locks. It opens no connection."""
    verifier = AccessTokenVerifier(ISSUER, RESOURCE, max_silence=600)
    monkeypatch.setattr(verifier._keys, "_download", lambda: JWKS)
    monkeypatch.setattr(verifier._revocations, "start", lambda: None)
    verifier._revocations._apply(_messages.WatchRevocationsResponse(current=True, issuer_prefix="https://issuer.test/swarms/"))
    monkeypatch.setattr(verifier._locks, "start", lambda: None)
    verifier._locks._apply(_messages.WatchLocksResponse())
    async with verifier:
        yield verifier


@pytest.mark.parametrize(
    ("changes", "problem"),
    [
        ({"header": {"typ": "oauth-wag+jwt"}}, "typ is not"),
        ({"header": {"kid": "other"}}, "key is not"),
        ({"header": {"alg": "none"}}, "signature"),
        ({"header": {"alg": "HS256"}}, "signature"),
        ({"iss": f"{ISSUER}2"}, "another issuer"),
        ({"aud": f"{RESOURCE}/"}, "another resource"),
        ({"aud": [RESOURCE, "https://other.test"]}, "another resource"),
        ({"exp": 2}, "expired"),
        ({"exp": None}, "claims"),
        ({"scope": None}, "scope"),
        ({"client_id": "alice"}, "SPIFFE ID"),
        ({"sub": "alice"}, "user's issuer"),
        ({"padding": "x" * 40000}, "too long"),
    ],
)
async def test_verify_one_wrong_value_raises_without_the_token(verifier, changes, problem):
    assert (await verifier.verify(token())).spiffe_id == AGENT
    wrong = token(**changes)
    with pytest.raises(InvalidTokenError, match=problem) as refusal:
        await verifier.verify(wrong)
    assert wrong not in "".join(traceback.format_exception(refusal.value))


async def test_verify_damaged_token_raises_invalid_token(verifier, rng):
    valid = token()
    for _ in range(1500):
        # The last characters have spare bits.
        index = rng.randrange(len(valid) - 2)
        damaged = valid[:index] + rng.choice(["", ".", "AA", "é", "\ud800", valid[index] * 2]) + valid[index + 1 :]
        with pytest.raises(InvalidTokenError):
            await verifier.verify(damaged)


async def test_verify_signed_odd_values_raises_only_invalid_token(verifier, rng):
    refused = 0
    for _ in range(1000):
        header = {rng.choice(["alg", "typ", "kid", "crit", "b64", "x", "y", "z"]): rng.choice(ODD_VALUES)}
        claims = {rng.choice(["iss", "sub", "client_id", "aud", "scope", "jti", "exp", "nbf", "act", "sub_id"]): rng.choice(ODD_VALUES)}
        try:
            assert (await verifier.verify(token(header, **claims))).spiffe_id == AGENT
        except InvalidTokenError:
            refused += 1
    assert refused > 500


@pytest.mark.parametrize("had_failed", [False, True])
async def test_verify_key_revoked_while_idle_refuses_the_first_request(verifier, monkeypatch, had_failed):
    await verifier.verify(token())
    verifier._keys._has_failed = had_failed
    monkeypatch.setattr(verifier._keys, "_download", lambda: json.dumps({"keys": [JWK | {"kid": "new"}]}).encode())
    now = _issuer_keys.seconds_since_boot()
    monkeypatch.setattr(_issuer_keys, "seconds_since_boot", lambda: now + 61)
    with pytest.raises(InvalidTokenError, match="key is not"):
        await verifier.verify(token())


async def test_verify_issuer_unreachable_uses_keys_for_a_limited_time(verifier, monkeypatch):
    downloads = []

    def fail():
        downloads.append(1)
        raise OSError("unreachable")

    await verifier.verify(token())
    monkeypatch.setattr(verifier._keys, "_download", fail)
    now = _issuer_keys.seconds_since_boot()
    monkeypatch.setattr(_issuer_keys, "seconds_since_boot", lambda: now + 100)
    assert await verifier.verify(token())
    results = await asyncio.gather(*(verifier.verify(token({"kid": str(n)})) for n in range(20)), return_exceptions=True)
    assert {type(result) for result in results} == {CannotVerifyError} and len(downloads) == 1
    monkeypatch.setattr(_issuer_keys, "seconds_since_boot", lambda: now + 601)
    with pytest.raises(CannotVerifyError):
        await verifier.verify(token())


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ('{"method": "tools/call", "params": {"name": "search"}}', 204),
        ('{"method": "tools/call", "params": {"name": "publish"}}', 403),
        ('{"method": "tools/call", "params": {"name": "unnamed"}}', 500),
        ('{"method": "tools/list"}', 204),
        ('[{"method": "ping"}, {"method": "tools\\/call", "params": {"name": "publis\\u0068"}}]', 403),
        ('{"method": "tools/call", "params": {"name": "publish", "name": "search"}}', 400),
        ('{"method": "tools/call", "params": {"name": ["publish"]}}', 400),
        ("{}" + " " * 200, 400),
        ("", 400),
    ],
)
async def test_middleware_tool_scopes_decide_by_the_body(verifier, monkeypatch, body, expected):
    async def app(scope, receive, send):
        assert (await receive())["body"] == body.encode() and valid not in repr(scope["user"].access_token)
        await send({"type": "http.response.start", "status": 204})
        await send({"type": "http.response.body"})

    valid = token()
    middleware = McpAuthMiddleware(app, verifier, tool_scopes={"publish": ["publish"], "search": []}, max_body_bytes=200)
    async with httpx2.AsyncClient(transport=httpx2.ASGITransport(middleware), headers={"Authorization": f"bearer {valid}"}) as http:
        assert (await http.post(RESOURCE, content=body)).status_code == expected
        monkeypatch.setattr(revocations, "_HOLD_SECONDS", 0.01)
        verifier._revocations._on_disconnect()
        assert (await http.post(RESOURCE, content=body)).status_code == 503


async def test_middleware_unknown_name_in_tool_scopes_fails_the_start(verifier):
    server = MCPServer("tools")
    server.add_tool(lambda: "", name="publish-text")
    app = McpAuthMiddleware(server, verifier, tool_scopes={"publish_text": ["a"], "publish-text": ["a"]})
    received, sent = asyncio.Queue(), asyncio.Queue()
    for event in ("startup", "shutdown"):
        received.put_nowait({"type": f"lifespan.{event}"})
    with pytest.raises(ConfigurationError, match=r"names \['publish_text'\]"):
        await app({"type": "lifespan"}, received.get, sent.put)
    assert sent.get_nowait()["type"] == "lifespan.startup.failed"


def own_app(server):
    return server.streamable_http_app(transport_security=transport_security(RESOURCE))


@pytest.mark.parametrize(
    "app_of",
    [lambda server: server, own_app, lambda server: CORSMiddleware(Starlette(routes=[Mount("/", own_app(server))]))],
    ids=["server", "own app", "mounted and wrapped"],
)
async def test_middleware_unknown_name_in_tool_scopes_refuses_unnamed_tools(verifier, caplog, app_of):
    async def status(tool):
        message = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": tool}}
        return (await http.post(RESOURCE, json=message)).status_code

    server = MCPServer("tools")
    server.add_tool(lambda: "", name="publish-text")
    app = McpAuthMiddleware(app_of(server), verifier, tool_scopes={"publish": ["publish"]})
    headers = {"Authorization": f"Bearer {token()}", "Accept": "application/json, text/event-stream"}
    # This transport does not use the lifespan protocol.
    async with server.session_manager.run(), httpx2.AsyncClient(transport=httpx2.ASGITransport(app), headers=headers) as http:
        assert [await status(tool) for tool in ("publish-text", "publish-text", "publish")] == [500, 500, 403]
        assert caplog.text.count("tool_scopes names ['publish']") == 1
        server.add_tool(lambda: "", name="publish")
        # The MCP SDK answers 400, because the request has no session.
        assert [await status(tool) for tool in ("publish-text", "publish")] == [400, 403]
        server.remove_tool("publish")
        assert await status("publish-text") == 500


def test_wit_verify_replayed_or_odd_tokens_raises_invalid_token(rng):
    def verify(wit, proof):
        return verifier.verify(lambda name: {"Workload-Identity-Token": [wit], "Authorization": [f"WPT {proof}"]}.get(name, []), RESOURCE)

    verifier = WitVerifier("example.org", ISSUER)
    verifier.set_keys(JWKS)
    claims, header = {"iss": ISSUER, "sub": AGENT, "exp": int(time.time()) + 60, "cnf": {"jwk": JWK}}, {"alg": "ES256", "kid": "k"}
    wit = sign(claims, header | {"typ": "wit+jwt"})
    proof = proof_token(KEY, wit, RESOURCE)
    assert verify(wit, proof)["sub"] == AGENT
    with pytest.raises(InvalidTokenError, match="used before"):
        verify(wit, proof)
    proof_claims = jwt.decode(proof, options={"verify_signature": False})
    for _ in range(300):
        odd_wit = sign(claims | {rng.choice(["iss", "sub", "cnf"]): rng.choice(ODD_VALUES)}, header | {"typ": "wit+jwt"})
        odd_proof = sign(proof_claims | {rng.choice(["aud", "exp", "wth"]): rng.choice(ODD_VALUES)}, header | {"typ": "wpt+jwt"})
        for pair in ((odd_wit, proof_token(KEY, odd_wit, RESOURCE)), (wit, odd_proof)):
            with pytest.raises(InvalidTokenError):
                verify(*pair)


async def test_verify_after_loss_of_the_agent_waits_for_its_return(verifier, monkeypatch):
    for name in ("_HOLD_SECONDS", "_RECONNECT_SECONDS"):
        monkeypatch.setattr(revocations, name, 600)
    await verifier.verify(token())
    verifier._revocations._on_disconnect()
    verifying = asyncio.create_task(verifier.verify(token()))
    await asyncio.wait([verifying], timeout=0.05)
    assert not verifying.done()
    revoked = [_messages.Revocation(id=AGENT, until=1 << 40)]
    verifier._revocations._apply(_messages.WatchRevocationsResponse(current=True, revocations=revoked))
    with pytest.raises(InvalidTokenError, match="revoked"):
        await verifying
