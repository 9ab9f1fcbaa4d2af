// Calls a tool of an MCP server as an agent of a swarm, with only the official SDK. See docs/guides/mcp-clients.md.

import { readFileSync } from "node:fs";
import { parseArgs } from "node:util";

import { Client, ClientCredentialsProvider, StreamableHTTPClientTransport } from "@modelcontextprotocol/client";

const USAGE = "usage: client.js --issuer URL --wag FILE [--scope SCOPES] SERVER_URL TOOL [JSON_ARGUMENTS]";

/** Exchanges the agent's WAG for access tokens (RFC 7523). Without a scope they have all of the agent's scopes. */
function identity(issuer: string, wagFile: string, scope = ""): ClientCredentialsProvider {
  const provider = new ClientCredentialsProvider({ clientId: "agent", clientSecret: "", expectedIssuer: issuer });
  provider.prepareTokenRequest = () => {
    const assertion = readFileSync(wagFile, "utf8").trim();
    return new URLSearchParams({ grant_type: "urn:ietf:params:oauth:grant-type:jwt-bearer", assertion, scope });
  };
  return provider;
}

async function main(): Promise<void> {
  const { values, positionals } = parseArgs({
    options: { issuer: { type: "string" }, wag: { type: "string" }, scope: { type: "string" } },
    allowPositionals: true,
  });
  const [url, name, json = "{}"] = positionals;
  if (!values.issuer || !values.wag || !url || !name) {
    throw new Error(USAGE);
  }

  const authProvider = identity(values.issuer, values.wag, values.scope);
  const client = new Client({ name: "example", version: "1.0.0" });
  try {
    await client.connect(new StreamableHTTPClientTransport(new URL(url), { authProvider }));
    const result = await client.callTool({ name, arguments: JSON.parse(json) as Record<string, unknown> });
    const text = result.content.map((part) => (part.type === "text" ? part.text : `[${part.type}]`)).join("\n");
    if (result.isError) {
      throw new Error(text);
    }
    console.log(text);
  } finally {
    await client.close();
  }
}

/** The message with its OAuth or system error code and its causes. */
function describe(error: unknown): string {
  if (!(error instanceof Error)) {
    return String(error);
  }
  const code = "code" in error ? ` (${String(error.code)})` : "";
  return `${error.message}${code}${error.cause ? `: ${describe(error.cause)}` : ""}`;
}

await main().catch((error: unknown) => {
  console.error(describe(error));
  process.exitCode = 1;
});
