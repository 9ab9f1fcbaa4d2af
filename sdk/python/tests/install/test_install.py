"""pip installs the library, which then needs neither the checkout nor protoc."""

import shutil
import sys

import pytest
from harness import EXAMPLES, ROOT, run

INSTALL_SECONDS = 300
PROGRAM = """
import importlib.resources, importlib.util, sys
import chancery_sdk
assert chancery_sdk.__file__.startswith(sys.argv[1]), chancery_sdk.__file__
assert all(importlib.resources.files(chancery_sdk).joinpath(name).is_file() for name in ("py.typed", "_messages.pyi", "mcp/_client.py"))
assert not any(map(importlib.util.find_spec, ("grpc", "grpc_tools", "mcp")))
print(chancery_sdk.Minter("s", servers=["node.test:1"]).retries)
"""


@pytest.mark.parametrize("source", ["checkout", "git"])
def test_pip_install_without_extras_imports(source, tmp_path):
    requirement = str(ROOT / "sdk/python")
    if source == "git":
        # A repository of its own, so that the test covers uncommitted changes.
        repository = tmp_path / "repository"
        shutil.copytree(ROOT / "sdk/python", repository / "sdk/python")
        git = ("git", "-C", str(repository), "-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false")
        for command in (["init"], ["add", "."], ["commit", "-m", "Add the library"]):
            run(*git, *command)
        requirement = f"git+{repository.as_uri()}#subdirectory=sdk/python"
    run(sys.executable, "-m", "venv", "--without-pip", str(tmp_path / "venv"))
    python = str(tmp_path / "venv/bin/python")
    pins = str(EXAMPLES / "requirements.txt")
    run(sys.executable, "-m", "pip", "--python", python, "install", "--no-compile", "--constraint", pins, requirement, timeout=INSTALL_SECONDS)
    assert run(python, "-I", "-c", PROGRAM, str(tmp_path), cwd=tmp_path) == "Counter()\n"
