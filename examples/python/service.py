"""The service "orders", and its client "shop". See docs/guides/your-own-service.md."""

import argparse
import asyncio
import ssl
import sys
import time

import aiohttp
from aiohttp import web
from chancery_sdk import (
    CannotVerifyError,
    ChanceryError,
    InvalidTokenError,
    JwtVerifier,
    X509Source,
)

ORDERS = "spiffe://example.org/orders"
SHOP = "spiffe://example.org/shop"
AUDIENCE = "orders"
IDLE_SECONDS = 30


async def list_orders(_request: web.BaseRequest) -> web.Response:
    return web.Response(text="no orders\n")


async def until_expiry(request: web.BaseRequest) -> web.Response:
    """Ends a connection with the caller's SVID. TLS checks the SVID only in the handshake."""
    svid = request.get_extra_info("peercert")
    start, end = (ssl.cert_time_to_seconds(svid[name]) for name in ("notBefore", "notAfter"))
    left = end - time.time()
    if left < 0:
        response = web.Response(status=401, text="the SVID of this connection has expired; connect again\n")
    else:
        response = await list_orders(request)
    # The caller has a newer SVID by now, and reconnects with it. The server closes an idle connection after the timeout.
    if left < max((end - start) / 3, 2 * IDLE_SECONDS):
        response.force_close()
    return response


def require_token(verifier: JwtVerifier, authorization: str) -> None:
    """Raises unless the header has a valid JWT-SVID of the shop."""
    try:
        caller = verifier.verify(authorization.removeprefix("Bearer "))["sub"]
    except InvalidTokenError as refusal:
        raise web.HTTPUnauthorized(text=f"{refusal}\n") from None
    except CannotVerifyError as doubt:
        raise web.HTTPServiceUnavailable(text=f"{doubt}\n") from None
    if caller != SHOP:
        raise web.HTTPForbidden(text="only the shop may call\n")


async def serve(tls_address: str, token_address: str) -> None:
    async with X509Source(ORDERS) as source, JwtVerifier("example.org", AUDIENCE) as verifier:
        context = source.server_context(accept=lambda caller: caller == SHOP)

        async def with_token(request: web.BaseRequest) -> web.Response:
            require_token(verifier, request.headers.get("Authorization", ""))
            return await list_orders(request)

        for handler, address, tls in ((until_expiry, tls_address, context), (with_token, token_address, None)):
            runner = web.ServerRunner(web.Server(handler, keepalive_timeout=IDLE_SECONDS))
            await runner.setup()
            host, _, port = address.rpartition(":")
            await web.TCPSite(runner, host, int(port), ssl_context=tls).start()
        await asyncio.Event().wait()


async def call(tls_address: str, token_address: str, repeat: bool) -> None:
    async with X509Source(SHOP) as source:
        connector = aiohttp.TCPConnector(ssl=source.client_context(ORDERS))
        async with aiohttp.ClientSession(connector=connector) as session:
            while True:
                try:
                    async with session.get(f"https://{tls_address}") as response:
                        print("mutual TLS:", response.status, await response.text(), end="", flush=True)
                    headers = {"Authorization": f"Bearer {await source.jwt_svid(AUDIENCE)}"}
                    async with session.get(f"http://{token_address}", headers=headers) as response:
                        print("token:", response.status, await response.text(), end="", flush=True)
                except (ChanceryError, aiohttp.ClientError) as error:
                    if not repeat:
                        raise
                    print("failed:", error, flush=True)
                if not repeat:
                    return
                await asyncio.sleep(1)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tls", default="127.0.0.1:8443", help="address for mutual TLS")
    parser.add_argument("--tokens", default="127.0.0.1:8080", help="address for tokens")
    parser.add_argument("--repeat", action="store_true", help="call every second, also after a failure")
    parser.add_argument("role", choices=["serve", "call"])
    args = parser.parse_args()
    try:
        asyncio.run(serve(args.tls, args.tokens) if args.role == "serve" else call(args.tls, args.tokens, args.repeat))
    except (ChanceryError, aiohttp.ClientError) as error:
        sys.exit(str(error))
