"""Verifies SVIDs with openssl. All keys are P-256."""

import base64
import json
import ssl
from pathlib import Path
from typing import Any

from .programs import require, run

# A SubjectPublicKeyInfo for P-256, up to the coordinates (RFC 5480 §2).
P256_KEY_PREFIX = bytes.fromhex("3059301306072a8648ce3d020106082a8648ce3d03010703420004")


def verify_x509(chain: str, spiffe_id: str, bundles: list[str], folder: Path) -> float:
    """Verifies a chain in base64 against each PEM bundle. Returns when it expires."""
    chain_file, bundle_file = folder / "chain.pem", folder / "roots.pem"
    chain_file.write_text(to_pem(chain))
    for bundle in set(bundles):
        bundle_file.write_text(bundle)
        run("openssl", "verify", "-no-CApath", "-no-CAstore", "-CAfile", bundle_file, "-untrusted", chain_file, chain_file)
    text = run("openssl", "x509", "-in", chain_file, "-noout", "-enddate", "-ext", "subjectAltName")
    require(f"URI:{spiffe_id}" in text.split(), f"the X.509-SVID is not for {spiffe_id}: {text}")
    return ssl.cert_time_to_seconds(text.splitlines()[0].removeprefix("notAfter="))


def verify_jwt(token: str, spiffe_id: str, audience: str, keys: dict[str, Any], folder: Path) -> float:
    """Verifies a token against the keys of a bundle. Returns when it expires."""
    header, claims, signature = map(decode, token.split("."))
    key_id = json.loads(header)["kid"]
    require(key_id in keys, f"the bundle lacks the key {key_id} of a JWT-SVID")
    key = keys[key_id]
    (folder / "key.der").write_bytes(P256_KEY_PREFIX + decode(key["x"]) + decode(key["y"]))
    (folder / "signature.der").write_bytes(der(0x30, der_integer(signature[:32]) + der_integer(signature[32:])))
    (folder / "signed").write_text(token.rpartition(".")[0])
    run("openssl", "dgst", "-sha256", "-keyform", "DER", "-verify", folder / "key.der", "-signature", folder / "signature.der", folder / "signed")
    fields = json.loads(claims)
    require(fields["sub"] == spiffe_id and fields["aud"] in (audience, [audience]), f"the JWT-SVID has wrong claims: {fields}")
    return float(fields["exp"])


def jwt_keys(key_set: str | bytes) -> dict[str, Any]:
    """The JWT keys of a bundle, by key ID."""
    return {key["kid"]: key for key in json.loads(key_set)["keys"] if "kid" in key}


def to_pem(certificates: str) -> str:
    """Converts concatenated DER certificates in base64, as the Workload API returns them."""
    rest, pem = base64.b64decode(certificates), ""
    while rest:
        # A certificate has 256 to 65,535 bytes, so its length takes two bytes.
        end = 4 + int.from_bytes(rest[2:4], "big")
        pem += ssl.DER_cert_to_PEM_cert(rest[:end])
        rest = rest[end:]
    return pem


def decode(text: str) -> bytes:
    return base64.urlsafe_b64decode(text + "=" * (-len(text) % 4))


def der(tag: int, content: bytes) -> bytes:
    return bytes([tag, len(content)]) + content


def der_integer(unsigned: bytes) -> bytes:
    number = int.from_bytes(unsigned, "big")
    return der(0x02, number.to_bytes(number.bit_length() // 8 + 1, "big"))
