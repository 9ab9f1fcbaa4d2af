"""Verifies Workload Authorization Grants (draft-carleton-workload-authz-grant-02) with PyJWT alone.

It knows the issuer's URL and its own audience, as the authorization server of another organisation does. It reads one
token per line from standard input and answers each with `ok SUBJECT SCOPE` or `refused REASON`.

It checks signatures and claims only, so it accepts the grant of a revoked agent until the grant expires. An
authorization server also refuses a `jti` that it has seen before.
"""

import argparse
import json
import sys
import urllib.request
from typing import Any

import jwt

TIMEOUT_SECONDS = 10


class GrantVerifier:
    """Finds the keys through the discovery document, and fetches them again when a token has an unknown key."""

    def __init__(self, issuer: str, audience: str) -> None:
        url = f"{issuer}/.well-known/openid-configuration"
        with urllib.request.urlopen(url, timeout=TIMEOUT_SECONDS) as response:
            configuration: dict[str, Any] = json.load(response)
        if configuration["issuer"] != issuer:
            raise ValueError(f"{url} is for the issuer {configuration['issuer']}")
        self._issuer = issuer
        self._audience = audience
        self._keys = jwt.PyJWKClient(configuration["jwks_uri"], timeout=TIMEOUT_SECONDS)

    def verify(self, token: str) -> dict[str, Any]:
        """Returns the claims of a valid grant."""
        if jwt.get_unverified_header(token).get("typ") != "oauth-wag+jwt":
            raise jwt.InvalidTokenError("typ is not oauth-wag+jwt")
        return jwt.decode(
            token,
            self._keys.get_signing_key_from_jwt(token),
            algorithms=["ES256", "ES384", "RS256"],
            audience=self._audience,
            issuer=self._issuer,
            options={"require": ["iss", "sub", "aud", "exp", "iat", "jti"]},
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("issuer", help="issuer URL of the swarm")
    parser.add_argument("audience", help="issuer identifier of this authorization server")
    args = parser.parse_args()
    try:
        verifier = GrantVerifier(args.issuer, args.audience)
    except (OSError, ValueError, KeyError) as error:
        sys.exit(f"no discovery document for {args.issuer}: {error}")
    for line in sys.stdin:
        try:
            claims = verifier.verify(line.strip())
            print("ok", claims["sub"], claims.get("scope", ""), flush=True)
        except jwt.PyJWTError as error:
            print("refused", repr(str(error)), flush=True)


if __name__ == "__main__":
    main()
