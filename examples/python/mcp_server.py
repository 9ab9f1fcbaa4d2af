"""An MCP server for the agents of one swarm. The lines for identity end with `# identity`.

It writes one JSON line per tool call to standard output.
"""

import argparse
import json
from typing import Any
from urllib.parse import urlsplit

import uvicorn
from chancery_sdk import AccessTokenVerifier  # identity
from chancery_sdk.mcp import McpAuthMiddleware, caller_of  # identity
from mcp.server.mcpserver import Context, MCPServer

server = MCPServer("library", log_level="WARNING")


@server.tool()
def search(text: str, context: Context[Any, Any]) -> str:
    """Searches the library."""
    return f"searched for {text!r} {record('search', context)}"


@server.tool()
def publish(text: str, context: Context[Any, Any]) -> str:
    """Publishes a text."""
    return f"published {text!r} {record('publish', context)}"


def record(tool: str, context: Context[Any, Any]) -> str:
    """Logs a call, and returns for whom it was made."""
    caller = caller_of(context)  # identity
    print(json.dumps({"tool": tool, "agent": caller.spiffe_id, "user": caller.user, "jti": caller.token_id}), flush=True)  # identity
    return f"on behalf of {caller.user or 'no user'}"  # identity


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--url", default="http://127.0.0.1:8000/mcp", help="URL of this server: a resource of the swarm")
    parser.add_argument("--issuer", required=True, help="issuer of the swarm's access tokens: JWT_ISSUER/oauth/SWARM")  # identity
    args = parser.parse_args()
    url = urlsplit(args.url)
    verifier = AccessTokenVerifier(args.issuer, args.url)  # identity
    app = McpAuthMiddleware(server, verifier, scopes=["read"], tool_scopes={"publish": ["publish"]})  # identity
    uvicorn.run(app, host=url.hostname or "127.0.0.1", port=url.port or 80, log_level="warning")


if __name__ == "__main__":
    main()
