"""A supervisor: an ordinary workload that mints the identities of its agents.

As a program it starts one task with one agent, which delegates to a child with fewer scopes. Both call the tool server.
"""

import argparse
import asyncio
import sys

import aiohttp
from grpclib.exceptions import GRPCError

from agent import Agent, new_keys, public_keys
from nodes import Nodes
from protos import swarm
from tool_client import ToolClient
from workload_api import X509Source


class Supervisor:
    """The SPIFFE ID of `source` must be a minter of the swarm."""

    def __init__(self, servers: list[str], source: X509Source, swarm_name: str, kinds: list[int]) -> None:
        self.nodes = Nodes(servers, source, with_certificate=True)
        self.nodes_for_agents = Nodes(servers, source, with_certificate=False)
        self._swarm_name = swarm_name
        self._kinds = kinds

    async def mint(self, task: str, count: int) -> list[Agent]:
        """Mints up to 500 agents with all rights of the template."""
        keys = new_keys(count)
        request = swarm.MintRequest(swarm=self._swarm_name, task=task, public_keys=public_keys(keys), kinds=self._kinds)
        response = await self.nodes.call("Mint", lambda: request, swarm.MintResponse)
        pairs = zip(keys, response.identities, strict=True)
        return [Agent(self.nodes_for_agents, self._swarm_name, self._kinds, key, identity) for key, identity in pairs]

    async def revoke(self, task: str, reason: str) -> None:
        """Revokes all agents of a task."""
        request = swarm.RevokeRequest(swarm=self._swarm_name, task=task, reason=reason)
        await self.nodes.call("Revoke", lambda: request, swarm.RevokeResponse)

    def close(self) -> None:
        self.nodes.close()
        self.nodes_for_agents.close()


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", action="append", required=True, help="HOST:PORT of a node; repeat it for each node")
    parser.add_argument("--swarm", required=True, help="name of the swarm")
    parser.add_argument("--task", required=True, help="name of the task")
    parser.add_argument("--id", default="spiffe://example.org/supervisor", help="SPIFFE ID of this process")
    parser.add_argument("--tools", default="https://127.0.0.1:8443", help="URL of the tool server")
    parser.add_argument("--tools-id", default="spiffe://example.org/tools", help="SPIFFE ID of the tool server")
    args = parser.parse_args()

    source = X509Source(args.id)
    await source.start()
    supervisor = Supervisor(args.server, source, args.swarm, [swarm.KIND_X509, swarm.KIND_WIT])
    try:
        [parent] = await supervisor.mint(args.task, 1)
        [child] = await parent.delegate(1, scopes=["read"])
        async with aiohttp.ClientSession() as session:
            tools = ToolClient(session, args.tools, args.tools_id, source)
            for agent in (parent, child):
                print(agent.spiffe_id)
                print("  /whoami  mutual TLS:", *await tools.call_with_certificate(agent, "/whoami"))
                print("  /search  WIT-SVID:  ", *await tools.call_with_proof(agent, "/search"))
                print("  /publish WIT-SVID:  ", *await tools.call_with_proof(agent, "/publish"))
    except GRPCError as error:
        sys.exit(f"{error.status.name}: {error.message}")
    except (OSError, aiohttp.ClientError) as error:
        sys.exit(f"connection failed: {error}")
    finally:
        supervisor.close()


if __name__ == "__main__":
    asyncio.run(main())
