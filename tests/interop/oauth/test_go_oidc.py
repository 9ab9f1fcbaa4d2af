"""go-oidc takes the keys and the algorithms from the issuer's discovery document."""

import subprocess

from cluster import API, Cluster
from processes import LIMIT


def verify(issuer: str, token: str) -> str:
    """Returns the subject, or the error."""
    result = subprocess.run(["go-oidc", issuer, API], input=token, capture_output=True, text=True, timeout=LIMIT, check=False)
    return result.stdout.strip() if result.returncode == 0 else f"refused: {result.stderr}"


def test_verify_each_issuer_accepts_its_token(cluster: Cluster) -> None:
    agent, base = cluster.mint(kinds="jwt,wag,access", audience=API), cluster.dev["issuer"]
    for issuer, file in ((base, "jwt"), (f"{base}/swarms/main", "wag"), (cluster.issuer(), "access_token")):
        assert verify(issuer, agent.read(file)) == agent.id, file


def test_verify_wrong_token_is_refused(cluster: Cluster, wrong_api_tokens: dict[str, str]) -> None:
    assert [name for name, token in wrong_api_tokens.items() if not verify(cluster.issuer(), token).startswith("refused")] == []
