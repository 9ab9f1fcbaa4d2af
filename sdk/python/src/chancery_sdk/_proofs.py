"""Workload Proof Tokens (draft-ietf-wimse-wpt-02 §2): an agent proves that it has the key of its WIT-SVID."""

import base64
import hashlib
import secrets
import time

import jwt
from cryptography.hazmat.primitives.asymmetric import ec
from google.protobuf.message import Message

MINTER_SERVICE = "/chancery.swarm.v1.Minter"
# With a shorter time a new leader refuses proofs for longer. With a longer time each proof costs a Raft write.
_PROOF_SECONDS = 60


def proof_token(key: ec.EllipticCurvePrivateKey, wit: str, audience: str, **more_claims: str) -> str:
    claims = {
        "aud": audience,
        "exp": int(time.time()) + _PROOF_SECONDS,
        "jti": secrets.token_urlsafe(16),
        "wth": token_hash(wit),
        **more_claims,
    }
    return jwt.encode(claims, jwt.Key.load(key, "ES256"), headers={"typ": "wpt+jwt"})


def request_hash(method: str, request: Message) -> str:
    """Returns the claim `chancery_request`, which binds a proof to a request. The request must not have a proof yet."""
    return _hash(f"{MINTER_SERVICE}/{method}".encode() + request.SerializeToString(deterministic=True))


def token_hash(token: str) -> str:
    """Returns the form of the claims `wth` and `tth`."""
    return _hash(token.encode(errors="replace"))


def _hash(data: bytes) -> str:
    return base64.urlsafe_b64encode(hashlib.sha256(data).digest()).rstrip(b"=").decode()
