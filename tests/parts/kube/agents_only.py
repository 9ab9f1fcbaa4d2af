"""Follows docs/reference/helm-chart.md#agents-only, with a server that is a process outside Kubernetes."""

from collections.abc import Iterator
from contextlib import contextmanager

from cluster import DIR, documented, kubectl, process, run, until
from release import Release, examples
from shapes import MAIN_GUIDE, NODE, Shape, mutual_tls, outside_host

FOLDER = DIR / "central"
ADDRESS = f"{NODE}:18081"
EDGE = Shape(Release("edge"), "reference/helm-chart.md#agents-only", f"env SPIRE_SERVER_PRIVATE_SOCKET={FOLDER}/api.sock chancery")


@contextmanager
def server(tables: str = "") -> Iterator[None]:
    FOLDER.mkdir(exist_ok=True)
    (FOLDER / "chancery.toml").write_text(f"""
        trust_domain = "example.org"
        data_dir = "{FOLDER}/data"
        api = {{ address = "{ADDRESS}", admin_socket = "{FOLDER}/api.sock" }}
        peer.address = "127.0.0.1:18082"
        keys = {{ backend = "disk", disk.directory = "{FOLDER}/keys", disk.allow_unencrypted = true }}
        {tables}
    """)
    if not (FOLDER / "data").exists():
        run("chancery", "cluster", "init", "-config", FOLDER / "chancery.toml")
    with process(FOLDER / "log", "chancery", "server", "run", "-config", FOLDER / "chancery.toml"):
        until("server", lambda: EDGE.remote("healthcheck"), 60)
        yield


def documented_tables() -> str:
    tables = examples(EDGE.page, "toml")[0].replace("/etc/chancery", str(DIR)).replace('"chancery', '"edge').replace("^chancery", "^edge")
    return tables.replace("registrars]]", 'registrars]]\nclass_name = "edge"')


def agents_only() -> None:
    with server():
        EDGE.follow("helm install", {"chancery.example.org:8081": ADDRESS})
    EDGE.follow("edge.kubeconfig", {"edge.example.org:6443": NODE})
    with server(documented_tables()):
        assert "k8s:edge/node1@" in EDGE.follow("helm test")
        assert not EDGE.release.kubectl("get statefulsets,services -o name")
        with outside_host(EDGE, EDGE.remote("invite host vm-1")) as socket, mutual_tls(EDGE, socket, documented(MAIN_GUIDE)):
            EDGE.replace_root()
            # The roots in agent.trustBundle are now revoked, so the new agent needs the published bundle.
            EDGE.upgrade()
        run("helm", "uninstall", "chancery", "-n", EDGE.name, "--wait")
    kubectl(f"delete namespace {EDGE.name} --wait=false")
