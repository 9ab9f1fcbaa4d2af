"""The errors of this library. No message contains a token or a key."""

from collections.abc import Iterable


class ChanceryError(Exception):
    """The base of all errors of this library."""


class ConfigurationError(ChanceryError, ValueError):
    """An argument or an environment variable is missing or not valid."""


class UnsupportedError(ChanceryError):
    """The server lacks the method or ignored a part of the request, because its version is too old."""


class ExpiredError(ChanceryError):
    """The credentials of an agent or a job have expired. `__cause__` is the error of the last renewal, if one failed."""


class UnknownAgentError(ChanceryError):
    """`Minter.revoke` has revoked a name that no live agent has, so it may have stopped nobody."""


class CallError(ChanceryError):
    """A call to a node or to `chancery-agent` failed. `code` is the name of the gRPC status."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(code, message)
        self.code = code
        self.message = message

    def __str__(self) -> str:
        return f"{self.code}: {self.message}"


class PermissionDeniedError(CallError):
    """The caller is not a minter, asks for more rights than it has, or is revoked. Or no entry matches a platform's token."""


class UnauthenticatedError(CallError):
    """The agent's proof, the user's token or the platform's token is not valid."""


class LimitReachedError(CallError):
    """A limit of the swarm or the platform is reached. `retry_after` is in seconds, or None if the node advises against a retry."""

    retry_after: float | None = None


class UnavailableError(CallError):
    """The connection failed, the call timed out, or the node cannot serve it now."""


class VerificationError(ChanceryError):
    """A server must refuse the request."""


class InvalidTokenError(VerificationError):
    """The credential is not valid here. The HTTP status is 401."""


class RevokedError(InvalidTokenError):
    """The agent, an ancestor, its task, its user or its swarm is revoked. Or the SPIFFE ID is locked or was rekeyed."""


class InsufficientScopeError(VerificationError):
    """The token lacks a scope. `scopes` has all that the request needs. The HTTP status is 403."""

    def __init__(self, scopes: Iterable[str]) -> None:
        self.scopes = tuple(scopes)
        super().__init__(self.scopes)

    def __str__(self) -> str:
        return f"the request needs the scope {' '.join(self.scopes)}"


class CannotVerifyError(VerificationError):
    """The verifier lacks current revocations, locks or keys. The HTTP status is 503."""
