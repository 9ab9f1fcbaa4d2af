"""SVIDs for services, and identities and OAuth access tokens for AI agents, from a Chancery cluster.

The manual is docs/reference/python.md. `chancery_sdk.mcp` has the parts for the official MCP SDK. It needs the extra `mcp`.
"""

from . import tls
from ._environment import load_environment
from ._options import Kind, MintOptions
from .access_tokens import AccessTokenVerifier, Caller
from .agent import Agent
from .asgi import AuthMiddleware
from .errors import (
    CallError,
    CannotVerifyError,
    ChanceryError,
    ConfigurationError,
    ExpiredError,
    InsufficientScopeError,
    InvalidTokenError,
    LimitReachedError,
    PermissionDeniedError,
    RevokedError,
    UnauthenticatedError,
    UnavailableError,
    UnknownAgentError,
    UnsupportedError,
    VerificationError,
)
from .jwt_svids import JwtVerifier
from .locks import Locks
from .minter import Minter
from .platform_source import PlatformSource
from .revocations import Revocations
from .wit import WitVerifier
from .x509_source import X509Source

__all__ = [
    "AccessTokenVerifier",
    "Agent",
    "AuthMiddleware",
    "CallError",
    "Caller",
    "CannotVerifyError",
    "ChanceryError",
    "ConfigurationError",
    "ExpiredError",
    "InsufficientScopeError",
    "InvalidTokenError",
    "JwtVerifier",
    "Kind",
    "LimitReachedError",
    "Locks",
    "MintOptions",
    "Minter",
    "PermissionDeniedError",
    "PlatformSource",
    "Revocations",
    "RevokedError",
    "UnauthenticatedError",
    "UnavailableError",
    "UnknownAgentError",
    "UnsupportedError",
    "VerificationError",
    "WitVerifier",
    "X509Source",
    "load_environment",
    "tls",
]
