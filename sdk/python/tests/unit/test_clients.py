"""What `Minter` and `AgentAuth` refuse to send or accept."""

from unittest.mock import AsyncMock

import httpx2
import pytest

from chancery_sdk import ConfigurationError, Minter, UnsupportedError, _messages
from chancery_sdk.mcp import AgentAuth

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
