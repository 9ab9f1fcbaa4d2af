"""`JwtVerifier` with tokens that the tests sign, and `X509Source.jwt_svid` with a fake Workload API."""

import time

import pytest
from harness import eventually
from test_locks import FETCH_SVID, LOCKED, TOOLS, WATCH, api, change, source_of
from test_verifiers import JWK, JWKS, ODD_VALUES, sign
from workload_api import PERMISSION_DENIED, UNAVAILABLE

from chancery_sdk import InvalidTokenError, JwtVerifier, PermissionDeniedError, RevokedError, _messages, x509_source

__all__ = ["api"]
pytestmark = pytest.mark.anyio
SHOP, FETCH = "spiffe://example.org/shop", "/SpiffeWorkloadAPI/FetchJWTSVID"


def token(header=None, **changes):
    return sign({"sub": SHOP, "aud": ["db"], "exp": int(time.time()) + 600} | changes, {"alg": "ES256", "kid": JWK["kid"]} | (header or {}))


@pytest.fixture
def verifier():
    verifier = JwtVerifier("example.org", "db")
    verifier.set_keys(JWKS)
    return verifier


@pytest.mark.parametrize(
    ("changes", "problem"),
    [
        ({"header": {"typ": "wit+jwt"}}, "typ is neither"),
        ({"header": {"kid": "other"}}, "key is not"),
        ({"header": {"alg": "none"}}, "signature"),
        ({"header": {"alg": "HS256"}}, "signature"),
        ({"aud": "db2"}, "audience"),
        ({"aud": None}, "claims"),
        ({"exp": 2}, "expired"),
        ({"exp": None}, "claims"),
        ({"sub": "spiffe://example.org.other/shop"}, "another trust domain"),
        ({"padding": "x" * 40000}, "too long"),
    ],
)
def test_verify_one_wrong_value_raises(verifier, changes, problem):
    assert verifier.verify(token())["sub"] == SHOP
    with pytest.raises(InvalidTokenError, match=problem):
        verifier.verify(token(**changes))


def test_verify_damaged_or_odd_token_raises_only_invalid_token(verifier, rng):
    valid = token()
    for _ in range(500):
        index = rng.randrange(len(valid) - 2)
        damaged = valid[:index] + rng.choice(["", ".", "AA", "é", "\ud800"]) + valid[index + 1 :]
        odd = [token({name: value}) for name, value in [(rng.choice(["alg", "typ", "kid"]), rng.choice(ODD_VALUES))]]
        odd.append(token(**{rng.choice(["sub", "aud"]): rng.choice(ODD_VALUES)}))
        for wrong in {damaged, *odd} - {valid}:
            with pytest.raises(InvalidTokenError):
                verifier.verify(wrong)


async def test_verify_locked_id_raises_revoked(api):
    api.send("/SpiffeWorkloadAPI/FetchJWTBundles", _messages.JWTBundlesResponse(bundles={"spiffe://example.org": JWKS}))
    api.send(WATCH, change({SHOP: LOCKED}))
    async with JwtVerifier("example.org", "db", socket=api.socket) as verifier:
        assert verifier.verify(token(sub=f"{SHOP}2"))
        with pytest.raises(RevokedError, match="is locked"):
            verifier.verify(token())


async def test_jwt_svid_keeps_a_valid_token_only_while_the_agent_is_unavailable(api, monkeypatch):
    first, now = token(), time.time()
    api.send(WATCH, change())
    api.send(FETCH, UNAVAILABLE, _messages.JWTSVIDResponse(svids=[_messages.JWTSVID(svid=first)]), 0)
    async with source_of(api) as source:
        assert await source.jwt_svid("db") == await source.jwt_svid("db") == first
        assert api.calls[FETCH] == 2 and first not in repr(source._jwts)
        monkeypatch.setattr(time, "time", lambda: now + 400)
        monkeypatch.setattr(x509_source, "_REPLACE_SECONDS", 30)
        api.send(FETCH, PERMISSION_DENIED)
        with pytest.raises(PermissionDeniedError):
            await source.jwt_svid("db")
        monkeypatch.setattr(x509_source, "_REPLACE_SECONDS", 0.01)
        assert await source.jwt_svid("db") == first


async def test_jwt_svid_after_the_identity_is_withdrawn_raises(api):
    api.send(WATCH, change())
    api.send(FETCH, _messages.JWTSVIDResponse(svids=[_messages.JWTSVID(svid=token())]), 0, PERMISSION_DENIED)
    async with source_of(api) as source:
        await source.jwt_svid("db")
        api.send(FETCH_SVID, PERMISSION_DENIED)
        await eventually("the next stream", lambda: api.calls[FETCH_SVID] > 1)
        with pytest.raises(PermissionDeniedError):
            await source.jwt_svid("db")


@pytest.mark.parametrize("spiffe_id", [TOOLS, None])
async def test_source_names_its_identity_to_the_agent_once_it_is_known(api, spiffe_id):
    api.send(WATCH, change())
    async with source_of(api, spiffe_id):
        assert api.headers[FETCH_SVID].get("chancery-spiffe-id") == spiffe_id
        api.send(FETCH_SVID, UNAVAILABLE)
        await eventually("the next stream", lambda: api.calls[FETCH_SVID] > 1)
        assert api.headers[FETCH_SVID]["chancery-spiffe-id"] == TOOLS
