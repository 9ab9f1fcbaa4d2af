"""Unit tests of service.py. They need no agent, because they make their own tokens and peers."""

import json
import time
import unittest
from unittest.mock import Mock

import jwt
from aiohttp import web
from chancery_sdk import JwtVerifier
from cryptography.hazmat.primitives.asymmetric import ec
from jwt.algorithms import ECAlgorithm
from service import require_token, until_expiry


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


class UntilExpiryTest(unittest.IsolatedAsyncioTestCase):
    async def test_closes_before_the_expiry_and_refuses_after_it(self) -> None:
        for left, expected in ((3000, (200, None)), (600, (200, False)), (-1, (401, False))):
            times = {"notBefore": time.time() + left - 3600, "notAfter": time.time() + left}
            svid = {name: time.strftime("%b %d %H:%M:%S %Y GMT", time.gmtime(at)) for name, at in times.items()}
            response = await until_expiry(Mock(get_extra_info={"peercert": svid}.get))
            self.assertEqual((response.status, response.keep_alive), expected)
