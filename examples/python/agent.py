"""One AI agent of a swarm: its key, its credentials, and what it does with them."""

import base64
import hashlib
import secrets
import time
from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from nodes import MINTER, Nodes
from protos import swarm
from spiffe_tls import Svid
from wit_verifier import token_hash

PROOF_SECONDS = 60

Key = ec.EllipticCurvePrivateKey


class Agent:
    """Keep this object in the agent's runtime. The model never needs to see the key or a token."""

    def __init__(self, nodes: Nodes, swarm_name: str, kinds: list[int], key: Key, identity: Any) -> None:
        self._nodes = nodes
        self._swarm_name = swarm_name
        self._kinds = kinds
        self._key = key
        self.identity = identity  # chancery.swarm.v1.Identity

    @property
    def spiffe_id(self) -> str:
        return str(self.identity.spiffe_id)

    @property
    def svid(self) -> Svid:
        """For mutual TLS."""
        return Svid(list(self.identity.x509_chain), self._key)

    def headers(self, url: str) -> dict[str, str]:
        """The headers that prove this identity in one request to `url`, which has no query."""
        return {"Workload-Identity-Token": self.identity.wit, "Authorization": f"WPT {self._proof_token(url)}"}

    async def delegate(self, count: int, scopes: list[str] | None = None) -> list["Agent"]:
        """Mints children with these scopes, or with all of this agent's."""
        keys = new_keys(count)
        request = swarm.MintRequest(swarm=self._swarm_name, public_keys=public_keys(keys), kinds=self._kinds)
        if scopes is not None:
            request.scopes.CopyFrom(swarm.Names(values=scopes))

        def with_proof() -> Any:
            request.ClearField("parent")
            request.parent.CopyFrom(self._proof("Mint", request))
            return request

        response = await self._nodes.call("Mint", with_proof, swarm.MintResponse)
        pairs = zip(keys, response.identities, strict=True)
        return [Agent(self._nodes, self._swarm_name, self._kinds, key, identity) for key, identity in pairs]

    async def renew(self) -> None:
        """Gets new credentials. Call it well before `identity.expires_at`: an expired WIT-SVID cannot renew."""

        def with_proof() -> Any:
            request = swarm.RenewRequest(kinds=self._kinds)
            request.proof.CopyFrom(self._proof("Renew", request))
            return request

        response = await self._nodes.call("Renew", with_proof, swarm.MintResponse)
        [self.identity] = response.identities

    def _proof(self, method: str, request: Any) -> Any:
        """A proof that is valid only for this request, which must not have a proof yet."""
        wpt = self._proof_token(self._nodes.server_id, chancery_request=request_hash(method, request))
        return swarm.Proof(wit=self.identity.wit, wpt=wpt)

    def _proof_token(self, audience: str, **more_claims: str) -> str:
        """A Workload Proof Token (draft-ietf-wimse-wpt-02 §2)."""
        claims = {
            "aud": audience,
            "exp": int(time.time()) + PROOF_SECONDS,
            "jti": secrets.token_urlsafe(16),
            "wth": token_hash(self.identity.wit),
            **more_claims,
        }
        return jwt.encode(claims, self._key, "ES256", headers={"typ": "wpt+jwt"})


def request_hash(method: str, request: Any) -> str:
    """The claim `chancery_request`."""
    digest = hashlib.sha256(f"{MINTER}/{method}".encode() + request.SerializeToString(deterministic=True)).digest()
    return base64.urlsafe_b64encode(digest).rstrip(b"=").decode()


def new_keys(count: int) -> list[Key]:
    return [ec.generate_private_key(ec.SECP256R1()) for _ in range(count)]


def public_keys(keys: list[Key]) -> list[bytes]:
    """Only these leave the process."""
    return [key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo) for key in keys]
