"""examples/python/approval.py with a real identity provider."""

import os
import re
import subprocess
from contextlib import ExitStack

import httpx2
import pytest
from harness import LIMIT_SECONDS, USER_AUDIENCE, eventually, example, example_server, free_port, started


@pytest.mark.anyio
async def test_approval_publishes_only_if_the_user_approves(cluster, provider):
    port = free_port()
    url = f"http://127.0.0.1:{port}/mcp"
    users = ("-userIssuer", provider, "-userAudience", USER_AUDIENCE, "-userScope", "publish")
    swarm = cluster.create_swarm("-resource", url, "-scope", "read", *users)
    command = [*example("approval.py"), "--url", url, "--swarm", swarm, "--task", "report", "--provider", provider, "news"]
    options = {"env": os.environ | {"CLIENT_SECRET": "supervisor-secret"}, "stderr": subprocess.STDOUT}
    with example_server("mcp_server.py", port, "--url", url, "--issuer", cluster.issuer(swarm)) as server, ExitStack() as stack:
        alice, bob = (stack.enter_context(started(*command, "--user", user, **options)) for user in ("alice", "bob"))
        device = stack.enter_context(httpx2.Client(base_url=f"{provider}/device"))
        for user, answer in (("alice", "approve"), ("bob", "deny")):
            await eventually(f"a request on the device of {user}", lambda user=user: device.get(f"/{user}").json())
            [request] = device.get(f"/{user}").json()
            assert request["binding_message"] == "report" and "publish" in request["scope"].split()
            device.post(f"/{user}/{request['id']}/{answer}").raise_for_status()
        approved, denied = (process.communicate(timeout=LIMIT_SECONDS)[0] for process in (alice, bob))
        server.terminate()
        [call] = server.stdout.readlines()
    assert (alice.returncode, bob.returncode) == (0, 1), approved + denied
    assert approved.endswith("published 'news' on behalf of alice\n") and '"user": "alice"' in call
    assert 100 < int(re.search(r"ends in (\d+) s", approved)[1]) <= 120
    assert denied.endswith("bob did not approve: access_denied\n")
