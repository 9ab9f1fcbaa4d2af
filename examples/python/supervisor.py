"""A supervisor: an ordinary workload that mints the identities of its agents.

As a program it starts one task with one agent, which delegates to a child with fewer scopes. Both call the tool server.
"""

import argparse
import asyncio
import sys

import aiohttp
from chancery_sdk import ChanceryError, Minter, UnavailableError
from tool_client import ToolClient


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", action="append", help="HOST:PORT of a node; repeat it for each node (default: CHANCERY_SERVERS)")
    parser.add_argument("--swarm", required=True, help="name of the swarm")
    parser.add_argument("--task", required=True, help="name of the task")
    parser.add_argument("--id", default="spiffe://example.org/supervisor", help="SPIFFE ID of this process")
    parser.add_argument("--tools", default="https://127.0.0.1:8443", help="URL of the tool server")
    parser.add_argument("--tools-id", default="spiffe://example.org/tools", help="SPIFFE ID of the tool server")
    args = parser.parse_args()

    try:
        async with Minter(args.swarm, servers=args.server, spiffe_id=args.id) as minter, aiohttp.ClientSession() as session:
            [parent] = await minter.mint(args.task, kinds=["x509", "wit"])
            [child] = await parent.delegate(scopes=["read"])
            tools = ToolClient(session, args.tools, args.tools_id, minter.source)
            for agent in (parent, child):
                print(agent.spiffe_id)
                print("  /whoami  mutual TLS:", *await tools.call_with_certificate(agent, "/whoami"))
                print("  /search  WIT-SVID:  ", *await tools.call_with_proof(agent, "/search"))
                print("  /publish WIT-SVID:  ", *await tools.call_with_proof(agent, "/publish"))
    except (UnavailableError, OSError, aiohttp.ClientError) as error:
        sys.exit(f"connection failed: {error}")
    except ChanceryError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    asyncio.run(main())
