"""Verifies a WIT-SVID and its proof token (draft-ietf-wimse-wpt-02).

It is an HTTP server that answers with the caller's SPIFFE ID. It reads the WIT keys from a file, for
example the output of `chancery bundle show -format spiffe`.
"""

import argparse
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from chancery_sdk import InvalidTokenError, WitVerifier


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=Path, required=True, help="trust bundle in SPIFFE's format; read for each request")
    parser.add_argument("--listen", default="127.0.0.1:8080", help="address to listen on")
    parser.add_argument("--origin", help="scheme and host by which clients call this server (default http://<listen>)")
    parser.add_argument("--trust-domain", default="example.org", help="trust domain of the keys and the callers")
    parser.add_argument("--issuer", help="accept only WITs with this `iss` claim, such as those of one swarm")
    args = parser.parse_args()
    verifier = WitVerifier(args.trust_domain, args.issuer)
    try:
        verifier.set_keys(args.keys.read_bytes())
    except (OSError, ValueError) as error:
        sys.exit(f"--keys {args.keys}: {error}; write it with `chancery bundle show -format spiffe`")

    class Handler(BaseHTTPRequestHandler):
        timeout = 10

        def do_GET(self) -> None:
            verifier.set_keys(args.keys.read_bytes())
            # The client chooses the Host header, so the expected audience must not come from it.
            url = (args.origin or f"http://{address}") + self.path.partition("?")[0]
            try:
                status, text = 200, verifier.verify(lambda name: self.headers.get_all(name, []), url)["sub"]
            except InvalidTokenError as refusal:
                status, text = 401, str(refusal)
            self.send_response(status)
            self.send_header("Content-Type", "text/plain; charset=utf-8")
            if status == 401:
                self.send_header("WWW-Authenticate", "WPT")
            self.end_headers()
            self.wfile.write(f"{text}\n".encode(errors="replace"))

    host, _, port = args.listen.rpartition(":")
    server = ThreadingHTTPServer((host, int(port)), Handler)
    address = f"{host}:{server.server_port}"
    print("listening on", address, flush=True)
    server.serve_forever()


if __name__ == "__main__":
    main()
