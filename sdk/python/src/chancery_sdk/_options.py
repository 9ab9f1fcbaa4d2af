"""What a caller of `mint` or `delegate` asks for, and its translation to a `MintRequest`."""

from collections.abc import Iterable, Sequence
from typing import Literal, TypedDict

from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from . import _messages
from .errors import ConfigurationError

MAX_COUNT = 500

Kind = Literal["wit", "x509", "jwt", "wag", "access"]
_KINDS = {
    "wit": _messages.KIND_WIT,
    "x509": _messages.KIND_X509,
    "jwt": _messages.KIND_JWT,
    "wag": _messages.KIND_WAG,
    "access": _messages.KIND_ACCESS,
}


class MintOptions(TypedDict, total=False):
    """The keyword arguments of `Minter.mint` and `Agent.delegate`. Missing rights and limits are as wide as allowed."""

    scopes: Sequence[str] | None
    """An empty list means none. So it does for `resources` and `audiences`."""
    resources: Sequence[str] | None
    audiences: Sequence[str] | None
    ttl: int
    """Seconds until a credential expires."""
    lifetime: int
    """Seconds until the identity ends."""
    depth: int
    """Generations, including the new agents: 1 means that they have no children."""
    kinds: Sequence[Kind]
    """The credentials. The default is `["wit"]`, and for a child the kinds of its parent."""
    token_audience: str
    """The audience of the kinds `jwt` and `wag`, if the agents have several."""
    token_resource: str
    """The resource of the kind `access`, if the agents have several."""
    renew: bool
    """Whether agents with a WIT-SVID renew their credentials in the background. The default is true."""


def mint_request(swarm: str, count: int, options: MintOptions) -> tuple[_messages.MintRequest, list[ec.EllipticCurvePrivateKey]]:
    """Returns a request with new public keys, and the private keys, which never leave the process."""
    # A misspelt option must not result in wider rights.
    if unknown := options.keys() - MintOptions.__annotations__.keys():
        raise ConfigurationError(f"unknown options: {', '.join(sorted(unknown))}")
    if not 1 <= count <= MAX_COUNT:
        raise ConfigurationError(f"count is {count}; one call mints 1 to {MAX_COUNT} agents")
    kinds = options.get("kinds", ["wit"])
    if not kinds or not set(kinds) <= _KINDS.keys():
        raise ConfigurationError(f"kinds must be a list with some of {', '.join(_KINDS)}")
    keys = [ec.generate_private_key(ec.SECP256R1()) for _ in range(count)]
    request = _messages.MintRequest(
        swarm=swarm,
        public_keys=[key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo) for key in keys],
        kinds=[_KINDS[kind] for kind in kinds],
        ttl=_limit("ttl", options.get("ttl")),
        lifetime=_limit("lifetime", options.get("lifetime")),
        depth=_limit("depth", options.get("depth")),
        scopes=_names("scopes", options.get("scopes")),
        resources=_names("resources", options.get("resources")),
        audiences=_names("audiences", options.get("audiences")),
        token_audience=options.get("token_audience", ""),
        token_resource=options.get("token_resource", ""),
    )
    return request, keys


def string_list(name: str, values: Iterable[str]) -> list[str]:
    """Refuses a string, which would count as a list of its characters."""
    if isinstance(values, str):
        raise ConfigurationError(f"{name} must be a list of strings, not one string")
    return list(values)


def _names(name: str, values: Sequence[str] | None) -> _messages.Names | None:
    return None if values is None else _messages.Names(values=string_list(name, values))


def _limit(name: str, value: int | None) -> int:
    # On the wire 0 means the widest limit, which a caller who computed 0 does not want.
    if value is not None and not (isinstance(value, int) and 0 < value < 1 << 32):
        raise ConfigurationError(f"{name} is {value!r}; it must be a positive integer")
    return value or 0
