"""Approval by a human: an agent may publish only after its user has agreed.

The tool answers `insufficient_scope`. The supervisor asks the user through the identity provider (OpenID Connect CIBA,
poll mode), and mints an agent that has the scope for two minutes. The swarm's template reserves the scope with
`-userScope`, so the supervisor cannot grant it by itself. The client's secret is in the variable CLIENT_SECRET.
"""

import argparse
import asyncio
import os
import sys
import time
from collections.abc import Sequence

import httpx2
from chancery_sdk import Agent, ChanceryError, Minter
from chancery_sdk.mcp import AgentAuth, AgentAuthError
from mcp import Client
from mcp.types import TextContent

APPROVAL_SECONDS = 120


class NotApprovedError(Exception):
    """The user refused or did not answer, or the identity provider refused the request."""


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("text", help="the text to publish")
    parser.add_argument("--url", default="http://127.0.0.1:8000/mcp", help="URL of the MCP server")
    parser.add_argument("--swarm", required=True, help="name of the swarm")
    parser.add_argument("--task", required=True, help="name of the task")
    parser.add_argument("--user", required=True, help="the user to ask")
    parser.add_argument("--provider", required=True, help="issuer URL of the identity provider")
    parser.add_argument("--client-id", default="supervisor", help="client ID of this program at the identity provider")
    parser.add_argument("--audience", default="https://agents.example.org", help="the template's -userAudience")
    args = parser.parse_args()
    secret = os.environ.get("CLIENT_SECRET") or sys.exit("set CLIENT_SECRET to this client's secret at the identity provider")

    async with Minter(args.swarm) as minter, httpx2.AsyncClient(auth=(args.client_id, secret)) as provider:
        [agent] = await minter.mint(args.task)
        try:
            await publish(agent, args.url, args.text)
        except AgentAuthError as refusal:
            if refusal.error_code != "insufficient_scope":
                raise
            print(f"the tool needs the scope {' '.join(refusal.scopes)}; asking {args.user}", flush=True)
            token = await ask_user(provider, args, refusal.scopes)
            [agent] = await minter.mint(args.task, user_token=token, scopes=refusal.scopes, lifetime=APPROVAL_SECONDS, depth=1)
            print(f"{agent.user} approved; the new agent ends in {agent.ends_at - time.time():.0f} s")
            await publish(agent, args.url, args.text)


async def publish(agent: Agent, url: str, text: str) -> None:
    async with Client(url, auth=AgentAuth(agent, url)) as client:
        result = await client.call_tool("publish", {"text": text})
    print(*(part.text for part in result.content if isinstance(part, TextContent)))


async def ask_user(provider: httpx2.AsyncClient, args: argparse.Namespace, scopes: Sequence[str]) -> str:
    """Returns the user's access token with these scopes, when the user has approved (CIBA Core §7, §10)."""
    metadata = (await provider.get(f"{args.provider}/.well-known/openid-configuration", auth=None)).raise_for_status().json()
    form = {"login_hint": args.user, "binding_message": args.task, "scope": " ".join(["openid", *scopes]), "resource": args.audience}
    request = (await provider.post(metadata["backchannel_authentication_endpoint"], data=form)).json()
    if "error" in request:
        raise NotApprovedError(f"the identity provider refused the request: {request['error']}")
    form = {"grant_type": "urn:openid:params:grant-type:ciba", "auth_req_id": request["auth_req_id"]}
    interval, deadline = request.get("interval", 5), time.monotonic() + request["expires_in"]
    while time.monotonic() < deadline:
        await asyncio.sleep(interval)
        answer = (await provider.post(metadata["token_endpoint"], data=form)).json()
        if "access_token" in answer:
            return str(answer["access_token"])
        if answer["error"] == "slow_down":
            interval += 5
        elif answer["error"] != "authorization_pending":
            raise NotApprovedError(f"{args.user} did not approve: {answer['error']}")
    raise NotApprovedError(f"{args.user} did not answer in time")


if __name__ == "__main__":
    try:
        asyncio.run(main())
    except (ChanceryError, NotApprovedError, httpx2.HTTPError) as error:
        sys.exit(str(error))
