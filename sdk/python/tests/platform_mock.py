"""An HTTPS server on loopback, and the tokens of a platform."""

import json
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric import ec
from harness import run


def write_certificate(folder: Path) -> tuple[Path, Path]:
    """Returns the files of a self-signed certificate for 127.0.0.1 and of its key."""
    certificate, key = folder / "web.pem", folder / "web.key"
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=web -addext subjectAltName=IP:127.0.0.1"
    run(*command.split(), "-addext", "basicConstraints=CA:FALSE", "-out", str(certificate), "-keyout", str(key))
    return certificate, key


@contextmanager
def https_server(certificate: Path, key: Path, answer: Callable[[Any, str], tuple[int, Any]]) -> Iterator[str]:
    """Yields its URL. `answer` gets the request and its body, and returns the status and a JSON value."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            status, value = answer(self, self.rfile.read(int(self.headers.get("Content-Length", 0))).decode())
            body = json.dumps(value).encode()
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.send_header("Location", "/moved")
            self.end_headers()
            self.wfile.write(body)

        do_GET = do_POST

        def log_message(self, *_: Any) -> None:
            pass

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield f"https://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


class Platform:
    """Signs tokens."""

    ISSUER = "https://ci.test"

    def __init__(self) -> None:
        self._key = ec.generate_private_key(ec.SECP256R1())
        public = jwt.algorithms.ECAlgorithm.to_jwk(self._key.public_key(), as_dict=True)
        self.keys = json.dumps({"keys": [public | {"kid": "k", "use": "sig", "alg": "ES256"}]})

    def token(self, audience: str, **claims: str) -> str:
        now = int(time.time())
        standard = {"iss": self.ISSUER, "sub": "job", "aud": audience, "iat": now, "exp": now + 300}
        return jwt.encode(standard | claims, jwt.Key.load(self._key, "ES256"), headers={"kid": "k"})
