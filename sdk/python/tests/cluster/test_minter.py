"""Minting, renewal, pushback and failover with a real cluster."""

import asyncio
import gc
import os
import signal
import time
import weakref

import pytest
from harness import dev_cluster, eventually, pid_of

from chancery_sdk import AccessTokenVerifier, ExpiredError, LimitReachedError, Minter, PermissionDeniedError, UnavailableError

pytestmark = pytest.mark.anyio
RESOURCE = "https://tool.test/mcp"
RIGHTS = ("-resource", RESOURCE, "-scope", "read")


async def test_renewal_with_short_ttl_outlasts_the_first_credentials(cluster):
    swarm = cluster.create_swarm(*RIGHTS, "-ttl", "4s", "-requireBoundProofs")
    async with Minter(swarm) as minter, AccessTokenVerifier(cluster.issuer(swarm), RESOURCE) as verifier:
        agent, stopped, dropped = await minter.mint("renewed", 3, kinds=["wit", "x509"])
        [revoked] = await minter.mint("revoked")
        first_token, first_chain = await agent.access_token(RESOURCE), agent.svid.chain
        stopped.stop_renewal()
        await minter.revoke(task="revoked")
        reference = weakref.ref(dropped)
        del dropped
        gc.collect()
        assert reference() is None

        await eventually("the expiry of the first credentials", lambda: time.time() > revoked.expires_at + 1)
        token = await agent.access_token(RESOURCE)
        assert token != first_token and agent.svid.chain != first_chain and agent.renewal_error is None
        assert (await verifier.verify(token)).spiffe_id == agent.spiffe_id
        assert token not in repr(agent) and token not in repr(vars(agent)["_access_tokens"])
        with pytest.raises(ExpiredError):
            stopped.headers(RESOURCE)
        with pytest.raises(ExpiredError) as expiry:
            await revoked.access_token(RESOURCE)
        assert isinstance(expiry.value.__cause__, PermissionDeniedError)


async def test_mint_500_agents_and_many_calls_at_once_succeeds(cluster):
    async with Minter(cluster.create_swarm(*RIGHTS, "-rate", "100000")) as minter:
        agents = await minter.mint("many", 500, kinds=["wit", "x509"])
        tokens = await asyncio.gather(*(agent.access_token(RESOURCE) for agent in agents[:150]))
        assert (len({agent.spiffe_id for agent in agents}), len(set(tokens))) == (500, 150)


async def test_mint_over_a_limit_waits_or_raises(cluster):
    async with Minter(cluster.create_swarm("-rate", "10")) as minter:
        agents = [agent for _ in range(3) for agent in await minter.mint("paced", 8)]
        assert len(agents) == 24 and minter.retries["pushback"] > 0
    async with Minter(cluster.create_swarm("-live", "2"), retry_seconds=0) as minter:
        await minter.mint("full", 2)
        with pytest.raises(LimitReachedError) as refusal:
            await minter.mint("full")
        assert refusal.value.retry_after > 0


async def test_mint_with_killed_node_fails_over():
    with dev_cluster(nodes=3) as cluster:
        swarm, socket = cluster.create_swarm(*RIGHTS), cluster.env["SPIFFE_ENDPOINT_SOCKET"]
        nodes = cluster.summary["nodes"]
        async with Minter(swarm, servers=[node["api"] for node in nodes], socket=socket) as minter:
            agents = [agent for _ in nodes for agent in await minter.mint("before")]
            os.kill(pid_of(nodes[0]), signal.SIGKILL)
            for agent in agents:
                assert await minter.mint("after") and await agent.delegate() and await agent.access_token(RESOURCE)
            assert minter.retries["failover"] > 0
        async with Minter(swarm, servers=[nodes[0]["api"]], socket=socket, retry_seconds=0) as minter:
            with pytest.raises(UnavailableError, match="cannot connect"):
                await minter.mint("alone")
