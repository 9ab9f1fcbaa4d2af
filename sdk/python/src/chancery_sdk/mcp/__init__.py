"""Identity for clients and servers of the official MCP SDK, by the authorization rules of MCP revision 2026-07-28."""

from ._client import AgentAuth, AgentAuthError
from ._server import McpAuthMiddleware, McpTokenVerifier, caller_of, transport_security

__all__ = ["AgentAuth", "AgentAuthError", "McpAuthMiddleware", "McpTokenVerifier", "caller_of", "transport_security"]
