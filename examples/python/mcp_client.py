"""Mints an agent that calls one tool of an MCP server. The lines for identity end with `# identity`."""

import argparse
import asyncio
import sys
from pathlib import Path

from chancery_sdk import ChanceryError, Minter  # identity
from chancery_sdk.mcp import AgentAuth  # identity
from mcp import Client
from mcp.types import TextContent


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tool", help="name of the tool")
    parser.add_argument("text", help="its argument")
    parser.add_argument("--url", default="http://127.0.0.1:8000/mcp", help="URL of the MCP server")
    parser.add_argument("--swarm", required=True, help="name of the swarm")  # identity
    parser.add_argument("--task", required=True, help="name of the task")  # identity
    parser.add_argument("--user-token", type=Path, help="file with the access token of the user for whom the agent acts")  # identity
    args = parser.parse_args()

    async with Minter(args.swarm) as minter:  # identity
        [agent] = await minter.mint(args.task, user_token=args.user_token and args.user_token.read_text())  # identity
        async with Client(args.url, auth=AgentAuth(agent, args.url)) as client:  # identity
            result = await client.call_tool(args.tool, {"text": args.text})
    print(*(part.text for part in result.content if isinstance(part, TextContent)))


if __name__ == "__main__":
    try:
        asyncio.run(main())
    except ChanceryError as error:  # identity
        sys.exit(str(error))
