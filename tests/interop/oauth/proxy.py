"""Envoy with examples/envoy/access-tokens.yaml, in front of a tool that returns the headers of each request."""

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import requests
from cluster import Cluster
from processes import LIMIT, ROOT, free_port, is_listening, serving

CONFIG = ROOT / "examples/envoy/access-tokens.yaml"


@dataclass(frozen=True)
class Envoy:
    url: str

    def call(self, token: str, method: str = "GET", headers: dict[str, str] | None = None) -> requests.Response:
        return requests.request(method, self.url, headers={"Authorization": f"Bearer {token}", **(headers or {})}, timeout=LIMIT)


@contextmanager
def start(cluster: Cluster, trusted_ca: str) -> Iterator[Envoy]:
    port = free_port()
    with ThreadingHTTPServer(("127.0.0.1", 0), _Echo) as tool:
        threading.Thread(target=tool.serve_forever, args=[0.05], daemon=True).start()
        config = CONFIG.read_text()
        for old, new in {
            "https://oidc.example.org/oauth/research": cluster.issuer(),
            "oidc.example.org": "localhost",
            "port_value: 443}": f"port_value: {cluster.dev['issuer'].rpartition(':')[2]}}}",
            "port_value: 8080}": f"port_value: {port}}}",
            "port_value: 8081}": f"port_value: {tool.server_port}}}",
            "/etc/ssl/certs/ca-certificates.crt": trusted_ca,
        }.items():
            assert old in config, f"{CONFIG} lacks {old}"
            config = config.replace(old, new)
        command = ["envoy", "--disable-hot-restart", "--concurrency", "1", "--config-yaml", config]
        try:
            with serving(command, cluster.env, cluster.folder / f"envoy-{port}.log", lambda _: is_listening(port)):
                yield Envoy(f"http://127.0.0.1:{port}/")
        finally:
            tool.shutdown()


class _Echo(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps({name.lower(): ",".join(self.headers.get_all(name)) for name in self.headers}).encode())

    do_POST = do_GET

    def log_message(self, *_: object) -> None:
        pass
