"""Fetches SVIDs from the Workload API, and verifies them with OpenSSL at the true time."""

import base64
import json
import uuid

from machine import require, run

# The SubjectPublicKeyInfo of a P-256 key, up to its coordinates.
P256_PREFIX = bytes.fromhex("3059301306072a8648ce3d020106082a8648ce3d03010703420004")


def check_x509(site, host, earlier_roots=None):
    folder = site.dir / "fetched"
    identities = [svid["spiffe_id"] for svid in _fetch(site, host, "x509", "-write", folder)["svids"]]
    require(sorted(identities) == sorted(host.identities), f"{host.name} serves {identities}, not {host.identities}")
    for n in range(len(identities)):
        for roots in filter(None, [folder / f"bundle.{n}.pem", earlier_roots]):
            verify_chain(site, folder / f"svid.{n}.pem", roots)
        site.verified += 1


def verify_chain(site, chain, roots):
    run("openssl", "verify", "-attime", site.now(), "-CAfile", roots, "-untrusted", chain, chain)


def check_jwt(site, host):
    """The audience is new, so a server has to sign."""
    audience = str(uuid.uuid4())
    svids, bundles = _fetch(site, host, "jwt", "-audience", audience, "-spiffeID", host.identities[-1])
    header, payload, signature = svids["svids"][0]["svid"].split(".")
    claims = json.loads(_decode(payload))
    is_valid = claims["iat"] <= site.now() < claims["exp"] and audience in claims["aud"] and claims["sub"] == host.identities[-1]
    require(is_valid, f"at {site.now()}, {host.name} serves a JWT-SVID with {claims}")
    keys = json.loads(_decode(bundles["bundles"]["spiffe://example.org"]))["keys"]
    key = next((key for key in keys if key["kid"] == json.loads(_decode(header))["kid"]), None)
    require(key, f"the bundle of {host.name} lacks the key of its JWT-SVID")
    (site.dir / "jwt.key").write_bytes(P256_PREFIX + _decode(key["x"]) + _decode(key["y"]))
    (site.dir / "jwt.signature").write_bytes(_der_signature(_decode(signature)))
    run(
        *("openssl", "dgst", "-sha256", "-keyform", "DER", "-verify", site.dir / "jwt.key", "-signature", site.dir / "jwt.signature"),
        stdin=f"{header}.{payload}",
    )
    site.verified += 1


def _fetch(site, host, *words):
    return json.loads(site.observer.run("api", "fetch", *words, "-socketPath", host.socket, "-timeout", "10s", "-output", "json"))


def _decode(text):
    return base64.urlsafe_b64decode(text + "==")


def _der_signature(raw):
    body = b""
    for half in (raw[:32], raw[32:]):
        number = int.from_bytes(half, "big")
        length = number.bit_length() // 8 + 1
        body += bytes([0x02, length]) + number.to_bytes(length, "big")
    return bytes([0x30, len(body)]) + body
