"""What `Minter` and `AgentAuth` refuse to send or accept."""

import asyncio
from unittest.mock import AsyncMock

import httpx2
import jwt
import pytest
from harness import eventually

from chancery_sdk import CallError, ConfigurationError, Minter, UnsupportedError, _messages
from chancery_sdk.mcp import AgentAuth, AgentAuthError, _client

pytestmark = pytest.mark.anyio
RESOURCE = "https://tool.test/mcp"


@pytest.fixture
def minter():
    """A minter whose node is too old to know users' tokens. It opens no connection."""
    minter = Minter("s", servers=["node.test:1"])
    minter._nodes.call = AsyncMock(return_value=_messages.MintResponse(identities=[_messages.Identity(spiffe_id="spiffe://a/b")]))
    return minter


async def test_mint_user_token_ignored_by_the_node_raises(minter):
    with pytest.raises(UnsupportedError):
        await minter.mint("t", user_token="a.b.c")


@pytest.mark.parametrize(
    "options", [{"user_token": " "}, {"scope": ["read"]}, {"scopes": "read"}, {"lifetime": 0}, {"kinds": ["pgp"]}, {"count": 501}]
)
async def test_mint_mistaken_option_sends_nothing(minter, options):
    with pytest.raises(ConfigurationError):
        await minter.mint("t", **options)
    minter._nodes.call.assert_not_called()


@pytest.mark.parametrize("targets", [{}, {"task": "t", "user": "alice"}])
async def test_revoke_not_one_target_raises(minter, targets):
    with pytest.raises(ConfigurationError):
        await minter.revoke(**targets)


@pytest.mark.parametrize("servers", [None, [], ["node"], [":1"], ["node:65536"]])
def test_minter_bad_servers_raises(servers, monkeypatch):
    monkeypatch.delenv("CHANCERY_SERVERS", raising=False)
    with pytest.raises(ConfigurationError):
        Minter("s", servers=servers)


async def test_auth_other_url_or_redirect_gets_no_token():
    def answer(request):
        if request.url.query == b"moved":
            return httpx2.Response(307, headers={"Location": "/other"})
        return httpx2.Response(200, text=request.headers.get("Authorization", ""))

    auth = AgentAuth(AsyncMock(**{"access_token.return_value": "secret"}), RESOURCE)
    async with httpx2.AsyncClient(auth=auth, transport=httpx2.MockTransport(answer)) as http:
        for url in (RESOURCE, f"{RESOURCE}/below?query", "https://TOOL.test:443/mcp"):
            assert (await http.get(url)).text == "Bearer secret", url
        others = ["http://tool.test/mcp", "https://tool.test:8443/mcp", "https://tool.test.other.test/mcp", "https://tool.test/"]
        for url in (*others, f"{RESOURCE}2", f"{RESOURCE}/../other", f"{RESOURCE}/%2e%2e/other"):
            assert (await http.get(url)).text == "", url
        assert (await http.send((await http.get(f"{RESOURCE}?moved")).next_request)).text == ""


async def test_auth_503_is_repeated_only_if_the_token_could_not_be_verified(monkeypatch):
    monkeypatch.setattr(_client, "_PAUSE_SECONDS", 0.001)
    unverified = {"error": "temporarily_unavailable", "error_description": "no agent"}

    async def post(bodies, **options):
        answers = iter([*(httpx2.Response(503, json=body) for body in bodies), httpx2.Response(200)])
        auth = AgentAuth(AsyncMock(**{"access_token.return_value": "secret"}), RESOURCE, **options)
        async with httpx2.AsyncClient(auth=auth, transport=httpx2.MockTransport(lambda _: next(answers))) as http:
            return (await http.post(RESOURCE, content=b"call")).status_code

    assert await post([unverified] * 3) == 200
    for other in ({"error": "overloaded"}, [], "text", None):
        assert await post([other]) == 503
    with pytest.raises(AgentAuthError, match="503 temporarily_unavailable: no agent") as refusal:
        await post([unverified], retry_seconds=0)
    assert refusal.value.error_code == "temporarily_unavailable"
    monkeypatch.setattr(_client, "_PAUSE_SECONDS", 0)
    with pytest.raises(AgentAuthError, match="503 temporarily_unavailable: no agent"):
        await post([unverified] * 100, retry_seconds=600)


def minted(ends_at, scopes):
    identity = _messages.Identity(spiffe_id="spiffe://a/b", wit="wit", expires_at=1 << 40, ends_at=ends_at, access_token="of " + " ".join(scopes))
    return _messages.MintResponse(identities=[identity], scopes=scopes, resources=[RESOURCE], user="alice")


async def test_extend_during_a_renewal_keeps_the_new_end_and_only_the_new_scopes(minter):
    minter._nodes.call = AsyncMock(side_effect=[minted(1, ["read", "write"]), minted(2, ["read"]), CallError("UNIMPLEMENTED", "")])
    [agent] = await minter.mint("t", user_token="a.b.c", renew=False)
    renewal = asyncio.Future()
    minter._runtime.nodes.call = lambda *_: renewal
    calls = asyncio.gather(agent.renew(), minter.extend([agent], "d.e.f"))
    await asyncio.wait([calls], timeout=0.01)
    renewal.set_result(minted(1, ["read", "write"]))
    await calls
    assert (agent.ends_at, agent.scopes, await agent.access_token(RESOURCE)) == (2, ("read",), "of read")
    with pytest.raises(UnsupportedError):
        await minter.extend([agent], "d.e.f")


async def test_extend_warns_only_if_the_lifetime_ends_before_the_token(minter, caplog):
    minter._nodes.call = AsyncMock(side_effect=[minted(1, []), minted(2, []), minted(3, [])])
    [agent] = await minter.mint("t", user_token="a.b.c", renew=False)
    for expiry, warns in ((2, False), (4, True)):
        await minter.extend(iter([agent]), jwt.encode({"exp": expiry}, None, "none"))
        assert ("cannot be extended again" in caplog.text) == warns


async def test_extend_resumes_a_renewal_that_had_ended_but_not_a_stopped_one(minter):
    minter._nodes.call = AsyncMock(side_effect=[minted(1 << 40, []), minted(1 << 41, []), minted(1 << 41, [])])
    [agent], tasks = await minter.mint("t", user_token="a.b.c"), minter._runtime.renewals._tasks
    await eventually("the end of the renewal", lambda: not tasks)
    await minter.extend([agent], "d.e.f")
    assert not tasks[agent.spiffe_id].done()
    agent.stop_renewal()
    await eventually("the stop of the renewal", lambda: not tasks)
    await minter.extend([agent], "d.e.f")
    assert not tasks
