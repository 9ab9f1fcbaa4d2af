"""`PlatformSource` gets SVIDs from a real node, for the tokens of a mock of GitHub Actions."""

import ast
import asyncio
import re
import ssl
import subprocess
import time
from types import SimpleNamespace
from urllib.parse import parse_qs, urlsplit

import jwt
import pytest
from harness import LIMIT_SECONDS, ROOT, eventually, free_port, run, started
from platform_mock import Platform, https_server, write_certificate

from chancery_sdk import CallError, PermissionDeniedError, PlatformSource, UnauthenticatedError

pytestmark = pytest.mark.anyio
JOB = "spiffe://example.org/job"
DB = "spiffe://example.org/db"
PLATFORM = Platform()


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """The repository 1 gets `JOB`, and 2 gets `DB`."""
    folder, port = tmp_path_factory.mktemp("platform"), free_port()
    certificate, key = write_certificate(folder)
    url, config, socket = f"https://127.0.0.1:{port}", folder / "node.toml", f"{folder}/admin.sock"
    (folder / "keys.json").write_text(PLATFORM.keys)
    config.write_text(f"""
        trust_domain = "example.org"
        data_dir = "{folder}/node"
        api = {{ address = "127.0.0.1:{free_port()}", admin_socket = "{socket}" }}
        peer.address = "127.0.0.1:{free_port()}"
        keys.backend = "memory"
        issuance.jwt_issuer = "{url}"
        oidc.address = "127.0.0.1:{port}"
        oidc.serving_cert_file = {{ cert_file_path = "{certificate}", key_file_path = "{key}" }}
        [[platforms]]
        name = "github"
        preset = "github"
        issuer = "{PLATFORM.ISSUER}"
        keys_file = "{folder}/keys.json"
        claims = {{ repository_owner_id = "42" }}
    """)
    run("chancery", "cluster", "init", "-config", str(config))
    with started("chancery", "server", "run", "-config", str(config)) as server:
        deadline = time.monotonic() + LIMIT_SECONDS
        while subprocess.run(["chancery", "healthcheck", "-socketPath", socket], capture_output=True, check=False).returncode:
            assert server.poll() is None and time.monotonic() < deadline, "the node did not start"
            time.sleep(0.05)
        for repository, spiffe_id in enumerate((JOB, DB), 1):
            entry = f"-parentID spiffe://example.org/spire/platform/github -spiffeID {spiffe_id} -selector token:repository_id:{repository}"
            run("chancery", "entry", "create", "-socketPath", socket, "-x509SVIDTTL", "6", *entry.split())
        yield SimpleNamespace(url=url, certificate=certificate, key=key)


def source_of(node, repository, owner="42", platform="github"):
    async def get_token():
        return PLATFORM.token(f"{node.url}/platforms/github", repository_owner_id=owner, repository_id=repository)

    return PlatformSource(platform, node.url, get_token=get_token, ca_file=node.certificate)


async def test_code_of_the_manual_gets_svids_in_github_actions(node, monkeypatch):
    def answer(request, _):
        [audience] = parse_qs(urlsplit(request.path).query)["audience"]
        token = PLATFORM.token(audience, repository_owner_id="42", repository_id="1")
        return (200, {"value": token}) if request.headers["Authorization"] == "Bearer of-the-job" else (401, {})

    [code] = re.findall(r"```python\n(from chancery_sdk import PlatformSource\n.*?)```", (ROOT / "docs/reference/python.md").read_text(), re.DOTALL)
    code, names = code.replace("https://oidc.example.org", node.url), {}
    with https_server(node.certificate, node.key, answer) as github:
        monkeypatch.setenv("SSL_CERT_FILE", str(node.certificate))
        monkeypatch.setenv("ACTIONS_ID_TOKEN_REQUEST_URL", f"{github}/token?api-version=2.0")
        monkeypatch.setenv("ACTIONS_ID_TOKEN_REQUEST_TOKEN", "of-the-job")
        await eval(compile(code, "python.md", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), names)
    keys = jwt.PyJWKClient(f"{node.url}/keys", ssl_context=ssl.create_default_context())
    assert jwt.decode(names["token"], keys.get_signing_key_from_jwt(names["token"]), ["ES256"], audience="vault")["sub"] == JOB
    assert names["source"].spiffe_id == JOB


async def test_contexts_across_a_renewal_do_mutual_tls(node):
    def greet(_, writer):
        writer.write(b"hello")
        writer.close()

    async with source_of(node, "1") as job, source_of(node, "2") as db:
        server = await asyncio.start_server(greet, "127.0.0.1", ssl=db.server_context(lambda client: client == JOB))
        async with server:
            for _ in range(2):
                reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname(), ssl=job.client_context(DB))
                assert await reader.read() == b"hello"
                served, used = writer.get_extra_info("ssl_object").getpeercert(binary_form=True), job.svid
                writer.close()
                await eventually("new SVIDs", lambda served=served, used=used: db.svid.chain[0] != served and job.svid is not used)


async def test_refresh_wrong_claim_entry_or_platform_names_the_cause(node):
    with pytest.raises(UnauthenticatedError, match="repository_owner_id"):
        await source_of(node, "1", owner="43").refresh()
    with pytest.raises(PermissionDeniedError, match="repository_id:3"):
        await source_of(node, "3").refresh()
    with pytest.raises(CallError, match="NOT_FOUND"):
        await source_of(node, "1", platform="missing").refresh()
