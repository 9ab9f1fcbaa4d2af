"""Processes with several identities, and the extension of agents, with a real cluster."""

import os
import time
from pathlib import Path

import jwt
import pytest
from harness import dev_cluster, eventually

from chancery_sdk import (
    ConfigurationError,
    InvalidTokenError,
    JwtVerifier,
    Minter,
    PermissionDeniedError,
    UnavailableError,
    UnknownAgentError,
    X509Source,
)

pytestmark = pytest.mark.anyio
ME, WEB = "spiffe://example.org/me", "spiffe://example.org/web"


async def test_process_with_two_identities_uses_the_right_one_or_names_both(monkeypatch):
    with dev_cluster(nodes=1) as cluster:
        for name, value in cluster.env.items():
            monkeypatch.setenv(name, value)
        parent = "spiffe://example.org/spire/agent/x509pop/dev"
        cluster.cli("entry", "create", "-spiffeID", WEB, "-parentID", parent, "-selector", f"unix:uid:{os.geteuid()}", "-waitAgents", "25s")
        for swarm, minters in {"first": [ME], "second": [WEB], "both": [ME, WEB], "neither": [f"{ME}2"]}.items():
            cluster.cli("swarm", "create", swarm, *(word for minter in minters for word in ("-minter", minter)))

        for swarm, expected in (("first", ME), ("second", WEB)):
            async with Minter(swarm) as minter:
                assert await minter.mint("t") and minter.source.spiffe_id == expected
        for ambiguous, error in ((Minter("both"), ConfigurationError), (Minter("neither"), PermissionDeniedError), (X509Source(), ConfigurationError)):
            with pytest.raises(error) as refusal:
                await ambiguous.__aenter__()
            assert f"{ME}, {WEB}" in str(refusal.value) and "`spiffe_id=`" in str(refusal.value) and "swarm update" not in str(refusal.value)

        mistyped = X509Source(f"{WEB}b")
        mistyped.start()
        await eventually("the agent's answer", lambda: WEB in mistyped._problem)
        with pytest.raises(UnavailableError, match=f"but {ME}, {WEB}; correct `spiffe_id=`"):
            await mistyped.wait_ready(0)
        await mistyped.close()

        async with X509Source(WEB) as source, JwtVerifier("example.org", "db") as verifier:
            assert verifier.verify(await source.jwt_svid("db"))["sub"] == WEB
            with pytest.raises(InvalidTokenError, match="audience"):
                verifier.verify(await source.jwt_svid("other"))


async def test_extend_with_the_next_token_of_dev_moves_the_end(cluster):
    file = Path(cluster.env["CHANCERY_USER_TOKEN_FILE"])
    first = file.read_text()
    async with Minter("hello") as minter:
        [parent] = await minter.mint("extended", user_token=first)
        [child] = await parent.delegate(scopes=["read"], ttl=16)
        [revoked] = await minter.mint("extended", user_token=first)
        await minter.revoke(agent=revoked)
        assert parent.ends_at == child.ends_at <= time.time() + 301
        await eventually("the next token", lambda: file.read_text() != first)
        fresh = file.read_text()
        with pytest.raises(PermissionDeniedError, match="revoked"):
            await minter.extend([revoked, parent, child], fresh)
        assert parent.ends_at == child.ends_at == jwt.decode(fresh, options={"verify_signature": False})["exp"] > revoked.ends_at
        assert (parent.scopes, child.scopes) == (("read", "publish"), ("read",))
        expiry = child.expires_at
        await eventually("a renewal", lambda: child.expires_at > expiry)
        assert child.ends_at == parent.ends_at


async def test_revoke_mistyped_name_raises_after_it_has_revoked(cluster):
    swarm = cluster.create_swarm("-resource", "https://tool.test/mcp", "-scope", "read")
    async with Minter(swarm) as minter, Minter(swarm) as restarted:
        [agent] = await minter.mint("report-1")
        for target in ({"task": "report_1"}, {"agent": f"{agent.spiffe_id}/{agent.spiffe_id.rpartition('/')[2]}"}):
            with pytest.raises(UnknownAgentError, match="stopped nobody"):
                await minter.revoke(**target)
        with pytest.raises(PermissionDeniedError, match="revoked"):
            await minter.mint("report_1")
        await minter.revoke(task="not-yet", unknown=True)
        await restarted.revoke(agent=agent.spiffe_id)
        await restarted.revoke(task="report-1")
    async with Minter("hello") as minter:
        await minter.mint("of-alice", user_token=Path(cluster.env["CHANCERY_USER_TOKEN_FILE"]).read_text())
        with pytest.raises(UnknownAgentError, match="user 'Alice'"):
            await minter.revoke(user="Alice")
