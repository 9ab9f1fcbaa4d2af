"""`Locks` and the verifiers that use it, with a fake Workload API."""

import ssl
import time
from contextlib import suppress

import pytest
from certificates import self_signed
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from harness import eventually
from test_verifiers import AGENT, ISSUER, JWK, JWKS, KEY, RESOURCE, sign, token
from workload_api import PERMISSION_DENIED, UNAVAILABLE, UNIMPLEMENTED, FakeWorkloadApi

from chancery_sdk import (
    AccessTokenVerifier,
    CannotVerifyError,
    Locks,
    RevokedError,
    UnavailableError,
    WitVerifier,
    X509Source,
    _messages,
    locks,
    tls,
)
from chancery_sdk._proofs import proof_token

pytestmark = pytest.mark.anyio
WATCH, FETCH_SVID = "/chancery.workload.v1.Locks/Watch", "/SpiffeWorkloadAPI/FetchX509SVID"
LOCKED = 2**63 - 1
TOOLS, OTHER = "spiffe://example.org/tools", "spiffe://example.org/other"
OWN, PEER = self_signed(TOOLS), self_signed(AGENT)
ROOTS = OWN.chain[0] + PEER.chain[0]


@pytest.fixture
async def api(tmp_path_factory):
    async with FakeWorkloadApi(tmp_path_factory.mktemp("api") / "s") as api:
        yield api


def change(issued_before=None, removed=(), more=False):
    return _messages.WatchLocksResponse(changes=_messages.RefusedIds(issued_before=issued_before, removed=removed), more=more)


def refuses(copy, spiffe_id, issued_at=0):
    try:
        copy.check(spiffe_id, issued_at)
    except RevokedError:
        return True
    except CannotVerifyError:
        pass
    return False


def source_of(api, spiffe_id=None):
    key = OWN.key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())
    svid = _messages.X509SVID(spiffe_id=TOOLS, x509_svid=OWN.chain[0], x509_svid_key=key, bundle=ROOTS)
    api.send(FETCH_SVID, _messages.X509SVIDResponse(svids=[svid]))
    return X509Source(spiffe_id, socket=api.socket)


def handshake(client_context, server_context):
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client, server = client_context.wrap_bio(down, up), server_context.wrap_bio(up, down, server_side=True)
    for side in (client, server):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    client.do_handshake()
    server.do_handshake()
    return client, server


async def test_check_locked_or_rekeyed_id_refuses_exactly_that_id(api):
    api.send(WATCH, change({AGENT: LOCKED}, more=True), change({TOOLS: 100}))
    async with Locks(socket=api.socket) as copy:
        assert all(refuses(copy, AGENT, issued_at) for issued_at in (0, time.time(), 10**30))
        assert all(refuses(copy, TOOLS, issued_at) for issued_at in (99, 99.9, None, "200", float("nan")))
        assert not any(refuses(copy, *each) for each in ((TOOLS, 100), (f"{AGENT}/child", 0), (AGENT[:-2], None)))
        api.send(WATCH, change(removed=[AGENT, OTHER]))
        await eventually("the unlock", lambda: not refuses(copy, AGENT))
        assert refuses(copy, TOOLS)


async def test_check_after_broken_streams_keeps_the_last_complete_list(api):
    api.send(WATCH, change({AGENT: LOCKED}), change(removed=[AGENT], more=True), UNAVAILABLE)
    api.send(WATCH, change({OTHER: LOCKED}, more=True), UNAVAILABLE)
    async with Locks(socket=api.socket) as copy:
        await eventually("the third stream", lambda: api.calls[WATCH] == 3)
        assert refuses(copy, AGENT) and not refuses(copy, OTHER)
        api.send(WATCH, change({TOOLS: LOCKED}))
        await eventually("the new list", lambda: refuses(copy, TOOLS))
        assert not refuses(copy, AGENT) and not refuses(copy, OTHER)


@pytest.mark.parametrize(("status", "warnings", "keeps_list"), [(UNIMPLEMENTED, 0, False), (PERMISSION_DENIED, 1, True)])
async def test_watch_refused_repeatedly_retries_quietly(api, monkeypatch, caplog, status, warnings, keeps_list):
    monkeypatch.setattr(locks, "_RETRY_SECONDS", 0.001)
    monkeypatch.setattr(locks, "_RETRY_DENIED_SECONDS", 0.001)
    api.send(WATCH, change({AGENT: LOCKED}), status, status, status)
    async with Locks(socket=api.socket) as copy:
        await eventually("the fourth stream", lambda: api.calls[WATCH] == 4)
        assert (len(caplog.records), refuses(copy, AGENT)) == (warnings, keeps_list)


async def test_watch_after_own_id_is_unlocked_receives_new_locks(api, monkeypatch):
    monkeypatch.setattr(locks, "_RETRY_SECONDS", 3600)
    api.send(WATCH, change(), PERMISSION_DENIED, change({AGENT: LOCKED}))
    async with Locks(socket=api.socket) as copy:
        await eventually("the new lock", lambda: refuses(copy, AGENT))


async def test_source_enter_agent_without_locks_accepts_peers(api):
    api.send(WATCH, UNIMPLEMENTED)
    async with source_of(api) as source:
        handshake(tls.client_context(ROOTS, TOOLS, PEER), source.server_context(AGENT.__eq__))


async def test_source_context_without_a_list_or_an_identity_fails_the_handshake(api):
    def connects():
        try:
            handshake(tls.client_context(ROOTS, TOOLS, PEER), context)
        except ssl.SSLCertVerificationError as error:
            assert "the locks are not known" in str(error)
            return False
        return True

    source = source_of(api)
    source.start()
    await eventually("the request for locks", lambda: api.calls[WATCH] == 1)
    with pytest.raises(UnavailableError, match="Locks/Watch"):
        await source.wait_ready(0.05)
    context = source.server_context(AGENT.__eq__)
    assert not connects()
    api.send(WATCH, change())
    await eventually("the first list", connects)
    api.send(WATCH, PERMISSION_DENIED)
    await eventually("the denial", lambda: not connects())
    api.send(WATCH, change())
    await eventually("the next list", connects)
    await source.close()
    assert not connects() and source.locks._task is None


async def test_access_token_verify_without_a_list_cannot_verify(api, monkeypatch):
    monkeypatch.setattr(locks, "_FIRST_LIST_SECONDS", 0.01)
    api.send("/chancery.workload.v1.Revocations/Watch", _messages.WatchRevocationsResponse(current=True, issuer_prefix="https://issuer.test/swarms/"))
    async with AccessTokenVerifier(ISSUER, RESOURCE, socket=api.socket, max_silence=600) as verifier:
        monkeypatch.setattr(verifier._keys, "_download", lambda: JWKS)
        await verifier._revocations.wait_ready()
        with pytest.raises(CannotVerifyError, match="locks are not known"):
            await verifier.verify(token())
        api.send(WATCH, change())
        await verifier._locks.wait_ready()
        assert await verifier.verify(token())


@pytest.mark.parametrize("role", ["client", "server", "server without accept"])
async def test_source_context_locked_or_rekeyed_peer_fails_the_handshake(api, role):
    def connect():
        if role == "client":
            handshake(source.client_context(AGENT), tls.server_context(ROOTS, PEER))
        else:
            handshake(tls.client_context(ROOTS, TOOLS, PEER), source.server_context(AGENT.__eq__ if role == "server" else None))

    issued_at = int(x509.load_der_x509_certificate(PEER.chain[0]).not_valid_before_utc.timestamp()) + 10
    api.send(WATCH, change({AGENT: LOCKED}))
    async with source_of(api) as source:
        with pytest.raises(ssl.SSLCertVerificationError, match="is locked"):
            connect()
        handshake(tls.client_context(ROOTS, TOOLS), source.server_context(allow_anonymous=True))
        api.send(WATCH, change({AGENT: issued_at + 1}))
        await eventually("the rekey", lambda: not refuses(source.locks, AGENT, issued_at + 1))
        with pytest.raises(ssl.SSLCertVerificationError, match="issued before a rekey"):
            connect()
        api.send(WATCH, change({AGENT: issued_at}))
        await eventually("the earlier rekey", lambda: not refuses(source.locks, AGENT, issued_at))
        connect()


@pytest.mark.parametrize("issued_before", [LOCKED, LOCKED - 1], ids=["lock", "rekey"])
@pytest.mark.parametrize("role", ["client", "server"])
async def test_source_context_peer_refused_after_the_handshake_transfers_nothing(api, role, issued_before):
    api.send(WATCH, change())
    async with source_of(api) as source:
        if role == "client":
            own, peer = handshake(source.client_context(AGENT), tls.server_context(ROOTS, PEER))
        else:
            peer, own = handshake(tls.client_context(ROOTS, TOOLS, PEER), source.server_context(AGENT.__eq__))
        api.send(WATCH, PERMISSION_DENIED)
        await eventually("the denial", lambda: source.locks._doubt)
        peer.write(b"first")
        assert own.read() == b"first"

        api.send(WATCH, change({AGENT: issued_before}))
        await eventually("the refusal", lambda: refuses(source.locks, AGENT))
        peer.write(b"second")
        for transfer in (own.read, lambda: own.write(b"secret")):
            with pytest.raises(ssl.SSLCertVerificationError, match=AGENT):
                transfer()


async def test_access_token_verify_locked_or_rekeyed_agent_raises_revoked(api, monkeypatch):
    revocations = _messages.WatchRevocationsResponse(current=True, issuer_prefix="https://issuer.test/swarms/")
    api.send("/chancery.workload.v1.Revocations/Watch", revocations)
    api.send(WATCH, change({AGENT: 100, OTHER: LOCKED}))
    async with AccessTokenVerifier(ISSUER, RESOURCE, socket=api.socket, max_silence=600) as verifier:
        monkeypatch.setattr(verifier._keys, "_download", lambda: JWKS)
        with pytest.raises(RevokedError, match="is locked"):
            await verifier.verify(token(client_id=OTHER, sub="alice", sub_id={"iss": "https://users.test"}))
        with pytest.raises(RevokedError, match="issued before a rekey"):
            await verifier.verify(token(iat=99))
        assert (await verifier.verify(token(iat=100))).spiffe_id == AGENT


async def test_wit_verify_locked_or_rekeyed_id_raises_revoked(api):
    def verify(**claims):
        wit = sign({"exp": int(time.time()) + 60, "cnf": {"jwk": JWK}, **claims}, {"alg": "ES256", "kid": "k", "typ": "wit+jwt"})
        headers = {"Workload-Identity-Token": [wit], "Authorization": [f"WPT {proof_token(KEY, wit, RESOURCE)}"]}
        return verifier.verify(lambda name: headers.get(name, []), RESOURCE)

    api.send("/SpiffeWorkloadAPI/FetchWITBundles", _messages.WITBundlesResponse(bundles={"spiffe://example.org": JWKS.decode()}))
    api.send(WATCH, change({AGENT: 100, OTHER: LOCKED}))
    async with WitVerifier("example.org", socket=api.socket) as verifier:
        with pytest.raises(RevokedError, match="is locked"):
            verify(sub=OTHER, iat=100)
        with pytest.raises(RevokedError, match="issued before a rekey"):
            verify(sub=AGENT)
        assert verify(sub=AGENT, iat=100)["sub"] == AGENT
