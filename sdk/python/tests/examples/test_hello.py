"""Runs docs/guides/ai-agents.md in an empty folder: with `chancery dev`, and with a cluster made by `init`."""

import json
import os
import re
import socket
import subprocess
import sys
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from harness import EXAMPLES, LIMIT_SECONDS, ROOT, Cluster, blocks, eventually, free_port, run, shows, started, user_token

PAGE = (ROOT / "docs/guides/ai-agents.md").read_text()
[PROGRAM] = blocks(PAGE, "python")
[OUTPUT] = blocks(PAGE, "text")


@pytest.fixture
def folder(monkeypatch):
    """The working directory. As TMPDIR, it hides the clusters of other tests. Its path is short enough for sockets."""
    with TemporaryDirectory(dir="/tmp") as path, monkeypatch.context() as patch:
        patch.chdir(path)
        patch.setenv("TMPDIR", path)
        patch.setenv("PATH", str(Path(sys.executable).parent), prepend=":")
        yield Path(path)


def test_page_shows_the_whole_example():
    assert PROGRAM == (EXAMPLES / "hello.py").read_text()


def test_hello_with_dev_needs_no_settings(folder):
    _, dev, hello = (line.partition("  #")[0].split() for line in blocks(PAGE, "sh")[0].splitlines())
    dev += ["-output", "json", "-dir", "kept", "-nodes", "1", "-keys", "disk"]
    port = str(free_port())
    (folder / "hello.py").write_text(PROGRAM.replace("8000", port))
    with started(*dev) as process:
        cluster = Cluster(json.loads(process.stdout.readline()))
        assert "allowed: http://127.0.0.1:8000/mcp" in failure(*hello)
        cluster.cli("swarm", "update", "hello", "-resource", f"http://127.0.0.1:{port}/mcp")
        assert shows(run(*hello), OUTPUT)
        [provider_port] = re.findall(r'"issuer": ?"http://127.0.0.1:(\d+)"', cluster.cli("swarm", "show", "hello", "-output", "json"))
    # The next run keeps the edited swarm, although its identity provider has to move.
    with socket.create_server(("127.0.0.1", int(provider_port))), started(*dev) as process:
        assert process.stdout.readline()
        assert shows(run(*hello), OUTPUT)
    assert not list(folder.glob("chancery-dev-*"))


@pytest.mark.anyio
async def test_hello_with_cluster_of_init_prints_the_same(shared_cluster, provider, folder, monkeypatch):
    port, ca_file = three_free_ports(), Path(shared_cluster.summary["issuer_ca"])
    local = {
        "8000": free_port(),
        "8443": free_port(),
        "oidc.example.org": "localhost",
        "0.0.0.0": "127.0.0.1",
        "/etc/chancery/oidc": ca_file.parent,
        "/run/chancery-agent": folder / "host",
        "unix:user:hello": f"unix:uid:{os.geteuid()}",
        "https://login.example.org": provider,
        "node-1:8081,node-2:8081,node-3:8081": f"127.0.0.1:{port}",
    }
    page = re.sub("|".join(map(re.escape, local)), lambda match: str(local[match[0]]), PAGE)
    (server_keys,) = blocks(page, "toml")
    _, register, hello = blocks(page, "sh")
    monkeypatch.setenv("SPIRE_SERVER_PRIVATE_SOCKET", str(folder / "server/admin.sock"))
    monkeypatch.setenv("CHANCERY_ISSUER_CA_FILE", str(ca_file))
    shell(f"chancery init -trustDomain example.org -dir server -address 127.0.0.1 -port {port} -recoveryKeyFile key")
    config = folder / "server/chancery.toml"
    original = config.read_text()

    with running("chancery", config):
        await eventually("the server", lambda: succeeds("chancery healthcheck"))
        shell("chancery invite host host-1 | chancery-agent join -dir host")
        assert "hello" not in shell("chancery swarm list")
        error = failure("bash", "-ec", register[register.index("chancery swarm") :])
        for setting in ("enable_wit_svids", "enable_access_tokens", "jwt_issuer", "[oidc]"):
            assert setting in error
        config.write_text(original + "[issuance] # a secret\n")
        error = failure("chancery", "config", "reload")
        assert re.search(r"line \d+, column 2: duplicate key", error) and "secret" not in error
        config.write_text(original + "[oidc]\naddress = '127.0.0.1:1'\n")
        error = failure("chancery", "config", "reload")
        assert "jwt_issuer: is required" in error and "cert_file_path: is required" in error

    issuance, oidc = server_keys.split("\n\n")
    config.write_text(original.replace("[issuance]", issuance) + oidc)
    agent_config = folder / "host/agent.toml"
    (folder / "hello.py").write_text(*blocks(page, "python"))
    with running("chancery", config):
        (folder / "user.token").write_text(user_token(provider, "alice", "read"))
        await eventually("the server", lambda: succeeds("chancery healthcheck"))
        with running("chancery-agent", agent_config):
            shell(register)
            assert shows(shell(hello), OUTPUT)


@contextmanager
def running(program, config):
    with started("sh", "-c", f"exec {program} run -config {config} >&2"):
        yield


def shell(script):
    return run("bash", "-ec", script)


def succeeds(command):
    return subprocess.run(command.split(), capture_output=True, timeout=LIMIT_SECONDS, check=False).returncode == 0


def failure(*command):
    result = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_SECONDS, check=False)
    assert result.returncode != 0, result.stdout
    return result.stdout + result.stderr


def three_free_ports():
    """`init` uses consecutive ports. These are below the range from which the kernel hands out free ones."""
    for first in range(9100, 9900, 3):
        with suppress(OSError), ExitStack() as listeners:
            for port in range(first, first + 3):
                listeners.enter_context(socket.create_server(("127.0.0.1", port)))
            return first
    raise AssertionError("no three consecutive ports are free")
