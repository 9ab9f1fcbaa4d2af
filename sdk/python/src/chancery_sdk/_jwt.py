"""What the verifiers of tokens share."""

import json
from collections.abc import Collection

import jwt

ALGORITHMS = ["ES256", "ES384", "ES512", "RS256", "RS384", "RS512", "PS256", "PS384", "PS512"]
# What PyJWT and `json` raise for input that is not valid.
PARSE_ERRORS = (jwt.PyJWTError, LookupError, ValueError, TypeError, AttributeError, OverflowError, RecursionError)


def token_type(token: str) -> str:
    """Returns the header `typ` in its short form (RFC 7515 §4.1.9)."""
    return str(jwt.get_unverified_header(token).get("typ")).lower().removeprefix("application/")


def key_for(token: str, key: jwt.PyJWK) -> jwt.Key:
    """Binds the key to the token's algorithm, because an RSA key can sign with several. Raises one of `PARSE_ERRORS`."""
    algorithm = jwt.get_unverified_header(token).get("alg")
    if algorithm not in ALGORITHMS:
        raise jwt.InvalidAlgorithmError("the header alg names an algorithm that is not allowed")
    return jwt.Key.load(key.key, algorithm)


def parse_keys(jwks: bytes | str, uses: Collection[str]) -> dict[str, jwt.PyJWK]:
    """Returns the keys of a JSON Web Key Set that have one of these uses, by `kid`. Raises `ValueError`."""
    try:
        keys = [key for key in json.loads(jwks)["keys"] if key.get("use", "sig") in uses and key["kty"] in ("EC", "RSA")]
        return {key["kid"]: jwt.PyJWK(key) for key in keys}
    except PARSE_ERRORS as error:
        raise ValueError(f"not a JSON Web Key Set ({type(error).__name__})") from None
