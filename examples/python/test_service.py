"""A unit test of service.py. It needs no agent: it signs the tokens itself."""

import json
import time
import unittest

import jwt
from aiohttp import web
from chancery_sdk import JwtVerifier
from cryptography.hazmat.primitives.asymmetric import ec
from jwt.algorithms import ECAlgorithm
from service import require_token


class RequireTokenTest(unittest.TestCase):
    def test_admits_only_the_shop(self) -> None:
        key, verifier = ec.generate_private_key(ec.SECP256R1()), JwtVerifier("example.org", "orders")
        verifier.set_keys(json.dumps({"keys": [ECAlgorithm.to_jwk(key.public_key(), as_dict=True) | {"kid": "test"}]}))

        def call(subject: str, audience: str) -> None:
            claims = {"sub": subject, "aud": audience, "exp": int(time.time()) + 60}
            require_token(verifier, "Bearer " + jwt.encode(claims, key, "ES256", {"kid": "test"}))

        call("spiffe://example.org/shop", "orders")
        self.assertRaises(web.HTTPForbidden, call, "spiffe://example.org/blog", "orders")
        self.assertRaises(web.HTTPUnauthorized, call, "spiffe://example.org/shop", "payments")
