"""The official MCP SDK calls examples/python/mcp_server.py with tokens of a real cluster."""

import json
import os
import re
import signal
import time
from contextlib import nullcontext
from types import SimpleNamespace

import httpx2
import pytest
from harness import ROOT, USER_AUDIENCE, dev_cluster, eventually, example_server, free_port, pid_of, user_token
from mcp import Client
from mcp.server.auth.settings import AuthSettings
from mcp.server.mcpserver import MCPServer

from chancery_sdk import AccessTokenVerifier, CannotVerifyError, Minter, PermissionDeniedError, UnauthenticatedError
from chancery_sdk.mcp import AgentAuth, AgentAuthError, McpTokenVerifier

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("cluster")]
OTHER = "https://other.test/mcp"


@pytest.fixture(scope="module")
def tool(shared_cluster, provider):
    port = free_port()
    url = f"http://127.0.0.1:{port}/mcp"
    users = ("-userIssuer", provider, "-userAudience", USER_AUDIENCE, "-userScope", "publish")
    swarm = shared_cluster.create_swarm("-resource", url, "-resource", OTHER, "-scope", "read write", *users)
    issuer = shared_cluster.issuer(swarm)
    with example_server("mcp_server.py", port, "--url", url, "--issuer", issuer, env=os.environ | shared_cluster.env) as process:
        yield SimpleNamespace(url=url, swarm=swarm, issuer=issuer, log=process.stdout)


@pytest.fixture
async def minter(cluster, tool):
    async with Minter(tool.swarm) as minter:
        yield minter


@pytest.fixture
async def http():
    async with httpx2.AsyncClient() as client:
        yield client


async def call(tool, agent, name="search", **options):
    """Returns the tool's answer and the line of its log."""
    async with Client(tool.url, auth=AgentAuth(agent, tool.url), **options) as client:
        result = await client.call_tool(name, {"text": "x"})
    assert not result.is_error, result
    return result.content[0].text, json.loads(tool.log.readline())


async def status(http, tool, token):
    """Returns the HTTP status for a path that does not exist: 404 if the token is accepted."""
    return (await http.get(f"{tool.url}/missing", headers={"Authorization": f"Bearer {token}"})).status_code


async def wait_for_status(http, tool, token, expected):
    async def has_status():
        return await status(http, tool, token) == expected

    await eventually(f"status {expected}", has_status)


@pytest.mark.parametrize("mode", ["2026-07-28", "legacy"])
async def test_call_tool_without_user_names_the_agent(tool, minter, mode):
    [agent] = await minter.mint("plain")
    answer, logged = await call(tool, agent, mode=mode)
    assert (answer, logged["agent"], logged["user"]) == ("searched for 'x' on behalf of no user", agent.spiffe_id, None)


async def test_call_tool_for_user_is_traced_to_the_user(tool, minter, provider, cluster):
    [parent] = await minter.mint("traced", user_token=user_token(provider, "alice", "read publish"))
    [child] = await parent.delegate()
    assert (child.user, sorted(child.scopes)) == ("alice", ["publish", "read"])
    answer, logged = await call(tool, child, "publish")
    assert (answer, logged["agent"]) == ("published 'x' on behalf of alice", child.spiffe_id)
    trace = cluster.cli("audit", "trace", "-jti", logged["jti"])
    assert child.spiffe_id in trace and "alice" in trace


async def test_call_tool_without_its_scope_is_refused(tool, minter):
    [agent] = await minter.mint("narrow")
    with pytest.raises(AgentAuthError) as refusal:
        await call(tool, agent, "publish")
    assert (refusal.value.error_code, refusal.value.scopes) == ("insufficient_scope", ("read", "publish"))


async def test_mint_wider_scope_or_bad_user_token_is_refused(minter):
    with pytest.raises(PermissionDeniedError):
        await minter.mint("wide", scopes=["read", "publish"])
    [agent] = await minter.mint("wide", scopes=["read"])
    with pytest.raises(PermissionDeniedError):
        await agent.delegate(scopes=["write"])
    with pytest.raises(PermissionDeniedError):
        await agent.access_token("https://unknown.test/")
    with pytest.raises(UnauthenticatedError) as refusal:
        await minter.mint("wide", user_token=agent.wit)
    assert agent.wit not in str(refusal.value)


async def test_middleware_other_resource_swarm_or_kind_is_401(tool, minter, http, cluster):
    [agent] = await minter.mint("kinds", kinds=["wit", "wag", "access"], token_resource=tool.url)
    async with Minter(cluster.create_swarm("-resource", tool.url, "-scope", "read")) as other:
        [stranger] = await other.mint("kinds", kinds=["access"])
    assert await status(http, tool, await agent.access_token(tool.url)) == 404
    for token in (await agent.access_token(OTHER), agent.wag, agent.wit, await stranger.access_token(tool.url)):
        assert await status(http, tool, token) == 401


async def test_middleware_without_token_points_to_metadata(tool, http):
    response = await http.post(tool.url)
    location = tool.url.replace("/mcp", "/.well-known/oauth-protected-resource/mcp")
    assert (response.status_code, response.headers["www-authenticate"]) == (401, f'Bearer scope="read", resource_metadata="{location}"')
    metadata = (await http.get(location)).json()
    assert (metadata["resource"], metadata["authorization_servers"]) == (tool.url, [tool.issuer])


async def test_revoke_task_is_refused_within_a_second_until_withdrawn(tool, minter, http, cluster, capsys):
    [agent], [bystander] = await minter.mint("revoked"), await minter.mint("revoked-not")
    token = await agent.access_token(tool.url)
    assert await status(http, tool, token) == 404
    started = time.monotonic()
    await minter.revoke(task="revoked")
    await wait_for_status(http, tool, token, 401)
    seconds = time.monotonic() - started
    with capsys.disabled():
        print(f"\nthe tool refused the revoked task {seconds * 1000:.0f} ms after the start of revoke")
    assert seconds < 1
    with pytest.raises(AgentAuthError, match="401 invalid_token: the agent is revoked"):
        await call(tool, agent)
    await call(tool, bystander)
    cluster.cli("swarm", "unrevoke", tool.swarm, "-task", "revoked")
    await wait_for_status(http, tool, token, 404)


async def test_revoke_agent_refuses_its_child_but_not_its_sibling(tool, minter, http):
    parent, sibling = await minter.mint("family", 2)
    [child] = await parent.delegate()
    token = await child.access_token(tool.url)
    await minter.revoke(agent=parent)
    await wait_for_status(http, tool, token, 401)
    await call(tool, sibling)
    with pytest.raises(AgentAuthError) as failure:
        await call(tool, parent)
    assert isinstance(failure.value.__cause__, PermissionDeniedError)


async def test_revoke_user_refuses_the_agents_of_all_tasks(tool, minter, http, provider):
    bob, carol = (user_token(provider, user, "read") for user in ("bob", "carol"))
    agents = [*await minter.mint("one", user_token=bob), *await minter.mint("two", user_token=bob)]
    tokens = [await agent.access_token(tool.url) for agent in [*agents, *await agents[0].delegate()]]
    [bystander] = await minter.mint("one", user_token=carol)
    # A minter that has restarted finds the user in the list of live agents.
    async with Minter(tool.swarm) as restarted:
        await restarted.revoke(user="bob")
    for token in tokens:
        await wait_for_status(http, tool, token, 401)
    await call(tool, bystander)
    with pytest.raises(PermissionDeniedError):
        await minter.mint("three", user_token=bob)


async def test_lock_id_refuses_its_token_until_unlock(tool, minter, http, cluster):
    agent, sibling = await minter.mint("locked", 2)
    token = await agent.access_token(tool.url)
    assert await status(http, tool, token) == 404
    cluster.cli("lock", "-spiffeID", agent.spiffe_id, "-reason", "test")
    try:
        await wait_for_status(http, tool, token, 401)
        refusal = await http.get(tool.url, headers={"Authorization": f"Bearer {token}"})
        assert f"{agent.spiffe_id} is locked" in refusal.json()["error_description"]
        assert await status(http, tool, await sibling.access_token(tool.url)) == 404
    finally:
        cluster.cli("unlock", "-spiffeID", agent.spiffe_id)
    await wait_for_status(http, tool, token, 404)


@pytest.mark.parametrize(("answers", "has_stream"), [([401, 200], False), ([401, 401], False), ([401], True)])
async def test_auth_after_401_replaces_the_token_and_repeats_at_most_once(minter, answers, has_stream):
    [agent] = await minter.mint("refused")
    statuses, requests = iter([*answers, 200]), []

    class Transport(httpx2.AsyncBaseTransport):
        """`MockTransport` would read a stream into memory."""

        async def handle_async_request(self, request):
            requests.append((request.headers["Authorization"], b"".join([part async for part in request.stream])))
            return httpx2.Response(next(statuses))

    async def stream():
        yield b"body"

    async with httpx2.AsyncClient(auth=AgentAuth(agent, OTHER), transport=Transport()) as http:
        with pytest.raises(AgentAuthError) if answers[-1] == 401 else nullcontext():
            await http.post(OTHER, content=stream() if has_stream else b"body")
        assert len(requests) == len(answers)
        await http.post(OTHER, content=b"body")
    tokens, bodies = zip(*requests, strict=True)
    assert tokens[0] not in tokens[1:] and set(bodies) == {b"body"}


async def test_auth_after_401_without_wit_keeps_its_only_token(minter):
    [agent] = await minter.mint("only", kinds=["access"], token_resource=OTHER)
    statuses = iter([401, 200])
    transport = httpx2.MockTransport(lambda _: httpx2.Response(next(statuses)))
    async with httpx2.AsyncClient(auth=AgentAuth(agent, OTHER), transport=transport) as http:
        with pytest.raises(AgentAuthError):
            await http.get(OTHER)
        assert (await http.get(OTHER)).status_code == 200


async def test_server_of_the_manual_answers_only_under_its_host_name(cluster):
    url = "https://tools.example.org/mcp"
    swarm = cluster.create_swarm("-resource", url, "-scope", "read")
    [code] = re.findall(r"```python\n(from chancery_sdk import AccessTokenVerifier\n.*?)```", (ROOT / "docs/reference/python.md").read_text(), re.DOTALL)
    names = {"server": MCPServer("test")}
    exec(code.replace("https://oidc.example.org/oauth/research", cluster.issuer(swarm)), names)  # noqa: S102 - runs the page's code
    transport = httpx2.ASGITransport(names["app"])
    async with Minter(swarm) as minter, names["verifier"], names["server"].session_manager.run():
        [agent] = await minter.mint("manual")
        async with httpx2.AsyncClient(auth=AgentAuth(agent, url), transport=transport) as http:
            client = {"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": {"name": "a", "version": "1"}}
            message = {"jsonrpc": "2.0", "id": 1, "method": "initialize", "params": client}
            for headers, expected in (
                ({}, 200),
                ({"Host": "tools.example.org:443", "Origin": "https://tools.example.org"}, 200),
                ({"Host": "127.0.0.1:8000"}, 200),
                ({"Host": "other.example.org"}, 421),
                ({"Origin": "https://other.example.org"}, 403),
            ):
                response = await http.post(url, headers={"Accept": "application/json, text/event-stream", **headers}, json=message)
                assert response.status_code == expected, headers


async def test_token_verifier_in_the_sdk_accepts_only_access_tokens(tool, minter):
    [agent] = await minter.mint("sdk")
    settings = AuthSettings(issuer_url=tool.issuer, resource_server_url=tool.url, validate_token_resource=True)
    async with AccessTokenVerifier(tool.issuer, tool.url) as verifier:
        server = MCPServer("test", token_verifier=McpTokenVerifier(verifier), auth=settings)
        app = server.streamable_http_app(stateless_http=True, json_response=True)
        async with server.session_manager.run(), httpx2.AsyncClient(transport=httpx2.ASGITransport(app)) as http:
            for token, expected in ((await agent.access_token(tool.url), 200), (agent.wit, 401)):
                headers = {"Authorization": f"Bearer {token}", "Accept": "application/json, text/event-stream"}
                response = await http.post(tool.url, headers=headers, json={"jsonrpc": "2.0", "id": 1, "method": "tools/list"})
                assert response.status_code == expected


async def test_verify_with_foreign_silent_or_dead_agent_refuses(tool, minter):
    async def can_verify():
        try:
            return bool(await verifier.verify(token))
        except CannotVerifyError:
            return False

    async def cannot_verify():
        return not await can_verify()

    [agent] = await minter.mint("foreign")
    with dev_cluster(nodes=1) as other:
        socket = other.env["SPIFFE_ENDPOINT_SOCKET"]
        async with AccessTokenVerifier(tool.issuer, tool.url, socket=socket) as verifier:
            with pytest.raises(CannotVerifyError, match="another cluster"):
                await verifier.verify(await agent.access_token(tool.url))

        swarm = other.create_swarm("-resource", OTHER, "-scope", "read")
        async with Minter(swarm, servers=other.env["CHANCERY_SERVERS"].split(","), socket=socket) as other_minter:
            token = await (await other_minter.mint("t"))[0].access_token(OTHER)
        pid = pid_of(other.summary["agent"])
        async with AccessTokenVerifier(other.issuer(swarm), OTHER, socket=socket, ca_file=other.summary["issuer_ca"], max_silence=3) as verifier:
            await eventually("acceptance", can_verify)
            os.kill(pid, signal.SIGSTOP)
            try:
                await eventually("refusal while the agent is silent", cannot_verify)
            finally:
                os.kill(pid, signal.SIGCONT)
            await eventually("acceptance after the silence", can_verify)
            os.kill(pid, signal.SIGKILL)
            await eventually("refusal without an agent", cannot_verify)

            async def has_restarted():
                os.kill(other.summary["pid"], signal.SIGUSR1)
                return await can_verify()

            await eventually("acceptance after the agent's restart", has_restarted)
