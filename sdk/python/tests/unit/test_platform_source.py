"""`PlatformSource` with a mock of the endpoint: its tokens, retries and renewals."""

import datetime
import json
import time
from contextlib import suppress
from types import SimpleNamespace
from urllib.parse import parse_qs

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding
from platform_mock import https_server, write_certificate

from chancery_sdk import (
    CallError,
    ConfigurationError,
    ExpiredError,
    PermissionDeniedError,
    PlatformSource,
    UnavailableError,
    platform_source,
)

pytestmark = pytest.mark.anyio
JOB = "spiffe://example.org/job"
TOKEN = "eyJa.secret.c"
KEY = ec.generate_private_key(ec.SECP256R1())


def answer_for(public_key, now):
    start, name = datetime.datetime.fromtimestamp(now, datetime.UTC), x509.Name.from_rfc4514_string("O=test")
    builder = x509.CertificateBuilder(name, name, public_key, 1, start, start + datetime.timedelta(seconds=1000))
    builder = builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.UniformResourceIdentifier(JOB)]), critical=False)
    pem = builder.sign(KEY, hashes.SHA256()).public_bytes(Encoding.PEM).decode()
    return {"spiffe_id": JOB, "expires_at": int(now) + 1000, "x509_svid": pem, "bundle": pem, "jwt_svid": f"a.{int(now)}.c"}


@pytest.fixture
def node(tmp_path, monkeypatch):
    """Fails with `statuses` first. The library's clock is `now`."""
    node = SimpleNamespace(statuses=[], forms=[], now=time.time())

    def answer(request, body):
        node.forms.append(form := parse_qs(body))
        if node.statuses:
            return node.statuses.pop(0), {"error_description": "the cause\x1b"}
        return 200, answer_for(x509.load_pem_x509_csr(form["csr"][0].encode()).public_key() if "csr" in form else KEY.public_key(), node.now)

    certificate, key = write_certificate(tmp_path)
    monkeypatch.setenv("CHANCERY_ISSUER_CA_FILE", str(certificate))
    monkeypatch.setattr(platform_source, "time", SimpleNamespace(time=lambda: node.now, monotonic=time.monotonic))
    with https_server(certificate, key, answer) as node.url:
        node.source = PlatformSource("ci", node.url, get_token=lambda: TOKEN)
        yield node


async def test_refresh_after_half_of_the_lifetime_uses_new_token_and_key(node, tmp_path):
    (file := tmp_path / "token").write_text(f"{TOKEN}\n")
    source = PlatformSource("ci", node.url, token_file=file)
    await source.refresh()
    first = source.svid
    file.write_text("new.to.ken")
    for seconds, requests in ((490, 1), (20, 2)):
        node.now += seconds
        await source.refresh()
        assert len(node.forms) == requests
    assert source.svid.key.public_key() != first.key.public_key()
    assert [(form["token"], form.get("spiffe_id")) for form in node.forms] == [([TOKEN], None), (["new.to.ken"], [JOB])]


def test_is_due_long_lifetime_holds_after_half_an_hour(node):
    issued = platform_source.Issued(JOB, int(node.now) + 7200, None)
    node.now += 1790
    assert not issued.is_due()
    node.now += 20
    assert issued.is_due()


@pytest.mark.parametrize(("options", "bits"), [({}, 256), ({"key_type": "ec-p384"}, 384), ({"key_type": "rsa-2048"}, 2048)])
async def test_refresh_with_key_type_generates_such_a_key(node, options, bits):
    source = PlatformSource("ci", node.url, get_token=lambda: TOKEN, **options)
    await source.refresh()
    assert source.svid.key.key_size == bits
    assert source.client_context(JOB)


def test_init_unknown_key_type_is_refused(node):
    with pytest.raises(ConfigurationError, match="ec-p256, ec-p384, rsa-2048"):
        PlatformSource("ci", node.url, get_token=lambda: TOKEN, key_type="rsa-1024")


async def test_refresh_refused_keeps_the_svid_until_it_expires(node, caplog):
    await node.source.refresh()
    first, node.statuses = node.source.svid, [403] * 3
    for seconds in (600, 0, 100):
        node.now += seconds
        await node.source.refresh()
    assert node.source.svid is first and isinstance(node.source.renewal_error, PermissionDeniedError)
    assert (len(node.forms), caplog.text.count("cannot renew")) == (3, 1)
    node.now += 400
    with pytest.raises(ExpiredError):
        node.source.client_context(JOB)
    with pytest.raises(PermissionDeniedError):
        await node.source.refresh()
    await node.source.refresh()
    assert node.source.svid is not first and node.source.renewal_error is None


async def test_jwt_svid_is_cached_by_audience_and_outlasts_an_outage(node):
    first = await node.source.jwt_svid("a")
    await node.source.jwt_svid("a", "b")
    assert await node.source.jwt_svid("a") == first
    assert [form["audience"] for form in node.forms] == [["a"], ["a", "b"]]
    node.now, node.statuses = node.now + 600, [503]
    assert await node.source.jwt_svid("a") == first
    node.now += 5
    assert await node.source.jwt_svid("a") != first


async def test_first_request_retries_outages_and_limits_for_a_limited_time(node):
    node.statuses = [503, 429]
    assert await node.source.jwt_svid("a")
    node.statuses = [502] * 10
    with pytest.raises(UnavailableError):
        await PlatformSource("ci", node.url, get_token=lambda: TOKEN, retry_seconds=0.3).jwt_svid("a")


@pytest.mark.parametrize(("status", "code"), [(307, "UNKNOWN"), (400, "INVALID_ARGUMENT"), (401, "UNAUTHENTICATED"), (404, "NOT_FOUND")])
async def test_first_request_refused_or_redirected_is_not_repeated(node, status, code):
    node.statuses = [status]
    with pytest.raises(CallError) as refusal:
        await node.source.refresh()
    assert (str(refusal.value), len(node.forms)) == (f"{code}: the cause?", 1)


async def test_request_without_jwt_or_trusted_server_sends_nothing(node, monkeypatch):
    async def failing():
        raise OSError(TOKEN)

    with pytest.raises(ConfigurationError, match="not a JWT"):
        await PlatformSource("ci", node.url, get_token=lambda: "password").refresh()
    with pytest.raises(UnavailableError, match="raised OSError$"):
        await PlatformSource("ci", node.url, get_token=failing, retry_seconds=0).refresh()
    monkeypatch.delenv("CHANCERY_ISSUER_CA_FILE")
    with pytest.raises(UnavailableError, match="CERTIFICATE_VERIFY_FAILED"):
        await PlatformSource("ci", node.url, get_token=lambda: TOKEN, retry_seconds=0).refresh()
    assert node.forms == []


async def test_refresh_answer_for_another_id_raises(node):
    with pytest.raises(CallError, match="not of spiffe://example.org/other"):
        await PlatformSource("ci", node.url, get_token=lambda: TOKEN, spiffe_id="spiffe://example.org/other").refresh()


@pytest.mark.parametrize(
    "options",
    [
        {"url": "http://node.test", "token_file": "a"},
        {"url": "https://[", "token_file": "a"},
        {"token_file": "a", "get_token": str},
        {"get_token": TOKEN},
        {"token_file": TOKEN},
        {},
    ],
)
def test_source_mistaken_option_raises_without_the_token(options, monkeypatch):
    monkeypatch.delenv("ACTIONS_ID_TOKEN_REQUEST_URL", raising=False)
    with pytest.raises(ConfigurationError) as error:
        PlatformSource("ci", **{"url": "https://node.test"} | options)
    assert "secret" not in str(error.value)


def test_parse_changed_answer_returns_the_own_key_or_raises_call_error(rng):
    answer = answer_for(KEY.public_key(), time.time())
    with pytest.raises(CallError):
        platform_source.parse_x509(json.dumps(answer).encode(), ec.generate_private_key(ec.SECP256R1()))
    for _ in range(2000):
        name = rng.choice([*answer, "error_description"])
        text = str(answer.get(name, "text"))
        at = rng.randrange(len(text))
        values = [None, 1e999, 10**400, [], [".", "."], [1], {}, "", text[:at], *(text[:at] + letter + text[at + 1 :] for letter in "A/9z")]
        body = json.dumps(answer | {name: rng.choice(values)}).encode()[: rng.choice([None, None, None, at])]
        assert isinstance(platform_source.refusal(rng.randrange(100, 600), body), CallError)
        with suppress(CallError):
            assert isinstance(platform_source.parse_jwt(body).value, str)
        with suppress(CallError):
            svid, _ = platform_source.parse_x509(body, KEY).value
            assert x509.load_der_x509_certificate(svid.chain[0]).public_key() == KEY.public_key()
