import os
import random

import pytest
from harness import PROVIDER, dev_cluster, started


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture
def rng():
    seed = int(os.environ.get("SEED", "1"))
    print(f"SEED={seed}")
    return random.Random(seed)


@pytest.fixture(scope="session")
def shared_cluster():
    with dev_cluster(nodes=1) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared_cluster, monkeypatch):
    """The shared cluster, which the environment variables name."""
    for name, value in shared_cluster.env.items():
        monkeypatch.setenv(name, value)
    return shared_cluster


@pytest.fixture(scope="session")
def provider():
    """The issuer URL of the identity provider."""
    with started(PROVIDER, "provider") as process:
        yield process.stdout.readline().strip()
