"""Access to the test cluster and to the Chancery release in it."""

import http.client
import json
import os
import re
import ssl
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TypeVar

T = TypeVar("T")
Json = dict[str, Any]

DIR = Path(os.environ["KUBE_DIR"])
PKI = DIR / "pki"
CHART = "deploy/helm/chancery"
SOCKETS = "/run/chancery-agent/public"
SERVERS = "chancery-members.chancery.svc.cluster.local"


class Failed(Exception):
    """A command failed."""


def run(*words: str | Path, stdin: str = "", seconds: int = 600) -> str:
    done = subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=seconds, check=False)
    if done.returncode != 0:
        raise Failed(f"{' '.join(map(str, words))}: {done.stdout}{done.stderr}")
    return done.stdout


def failure(command: Callable[[], object]) -> str:
    """The output of a command that must fail."""
    try:
        result = command()
    except Failed as error:
        return str(error)
    raise AssertionError(f"no failure: {result}")


def until(what: str, probe: Callable[[], T | None], seconds: int = 180) -> T:
    deadline, last = time.monotonic() + seconds, ""
    while time.monotonic() < deadline:
        try:
            if result := probe():
                return result
        except Failed as error:
            last = str(error)
        time.sleep(1)
    raise AssertionError(f"no {what} after {seconds} s. {last}")


def kubectl(line: str, *more: str) -> str:
    return run("kubectl", *line.split(), *more)


def get(line: str) -> Any:
    return json.loads(kubectl(f"get -o json {line}"))


def delete_for_replacement(objects: str, namespace: str = "chancery") -> None:
    """Deletes objects of a StatefulSet. kubectl's own wait can hang if they are replaced quickly under the same names."""

    def uids(selection: str) -> set[str]:
        return set(kubectl(f"-n {namespace} get {selection} --no-headers -o custom-columns=UID:.metadata.uid").split())

    deleted = uids(objects)
    kubectl(f"-n {namespace} delete {objects} --wait=false")
    until(f"end of {objects}", lambda: not deleted & uids("pods,pvc"))


def apply(kind: str, name: str, metadata: Json | None = None, **fields: Any) -> None:
    version = "spire.spiffe.io/v1alpha1" if kind.startswith("Cluster") else "v1"
    manifest = {"apiVersion": version, "kind": kind, "metadata": {"name": name} | (metadata or {})} | fields
    run("kubectl", "apply", "-f", "-", stdin=json.dumps(manifest))


def helm(values: Json, chart: str | Path = CHART) -> None:
    words = f"upgrade --install chancery {chart} -n chancery --create-namespace --reset-then-reuse-values --wait --timeout 8m -f -"
    run("helm", *words.split(), stdin=json.dumps(values))


def chancery(line: str, release: str = "chancery") -> str:
    return kubectl(f"-n {release} exec service/{release}-server -- chancery {line}")


def entries(flags: str = "") -> list[Json]:
    return list(json.loads(chancery(f"entry show -output json {flags}"))["entries"])


def add_volumes(prefix: str, count: int) -> None:
    """With both modes that provisioners give to the root of a volume."""
    affinity = {"required": {"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/os", "operator": "Exists"}]}]}}
    for number in range(count):
        folder = DIR / f"volume-{prefix}-{number}"
        folder.mkdir(exist_ok=True)
        folder.chmod(0o777 if number % 2 else 0o755)
        spec = {"capacity": {"storage": "5Gi"}, "accessModes": ["ReadWriteOnce"], "local": {"path": str(folder)}, "nodeAffinity": affinity}
        apply("PersistentVolume", folder.name, spec=spec)


def read_page(address: str) -> str:
    """The text of a page, or with `PAGE#ANCHOR` that of one section and its subsections."""
    page, _, anchor = address.partition("#")
    text = Path("docs", page).read_text()
    if not anchor:
        return text
    for heading in re.finditer(r"^(##+) (.*)\n", text, re.MULTILINE):
        if re.sub(r"[^\w -]", "", heading[2].lower()).replace(" ", "-") == anchor:
            return re.split(rf"^#{{2,{len(heading[1])}}} ", text[heading.end() :], flags=re.MULTILINE)[0]
    raise LookupError(f"{page} has no heading #{anchor}")


def documented(page: str, index: int = 0) -> str:
    """A YAML example from the docs."""
    return str(re.findall(r"```yaml\n(.*?)```", read_page(page), re.S)[index])


class Api:
    """One connection to the API server, for many requests."""

    def __init__(self) -> None:
        context = ssl.create_default_context(cafile=PKI / "ca.crt")
        # The test cluster's CA has no key usage, which Python 3.13 and newer require by default.
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        context.load_cert_chain(PKI / "admin.crt", PKI / "admin.key")
        self.connection = http.client.HTTPSConnection("127.0.0.1", context=context, timeout=60)

    def post(self, path: str, body: Json) -> Any:
        self.connection.request("POST", path, json.dumps(body), {"Content-Type": "application/json"})
        response = self.connection.getresponse()
        result = json.load(response)
        assert response.status == 201, result
        return result


def pod_token(pod: str, node: str, account: str = "chancery-agent", audience: str = "spire-server") -> str:
    """The token of an agent's pod on a node that has no kubelet. It is valid for ten minutes."""
    apply("Node", node, {"labels": {"zone": "b", "rack": "7"}})
    spec = {"nodeName": node, "serviceAccountName": account, "tolerations": [{"operator": "Exists"}], "containers": [{"name": "c", "image": "none"}]}
    apply("Pod", pod, {"namespace": "chancery", "labels": {"app": "agent", "tier": "x"}}, spec=spec)
    return kubectl(f"-n chancery create token {account} --audience {audience} --bound-object-kind Pod --bound-object-name {pod} --duration 10m").strip()


@contextmanager
def process(log: Path, *words: str | Path) -> Iterator[Path]:
    with log.open("w") as output:
        child = subprocess.Popen(words, stdout=output, stderr=output, env=os.environ | {"RUST_LOG": "chancery=debug"})
    try:
        yield log
    except BaseException:
        print(log.read_text()[-3000:])
        raise
    finally:
        child.terminate()
        child.wait()


def agent_folder(name: str, token: str) -> Path:
    folder = DIR / f"agent-{name}"
    folder.mkdir(exist_ok=True)
    (folder / "token").write_text(token)
    if not (folder / "bundle").exists():
        (folder / "bundle").write_text(get("-n chancery configmap chancery-bundle")["data"]["bundle.crt"])
    return folder


@contextmanager
def agent(name: str, token: str, more: str = "") -> Iterator[Path]:
    """Runs an agent on the node, with the socket NAME.sock beside that of the DaemonSet. Returns its log."""
    folder = agent_folder(name, token)
    (folder / "agent.toml").write_text(f"""
        trust_domain = "example.org"
        servers = ["{SERVERS}:8081"]
        trust_bundle_path = "{folder}/bundle"
        data_dir = "{folder}/data"
        keys = "memory"
        socket_path = "{SOCKETS}/{name}.sock"
        log_format = "json"
        node_attestor.k8s_psat = {{ cluster = "default", token_path = "{folder}/token" }}
        {more}
    """)
    with process(folder / "log", "chancery-agent", "run", "-config", folder / "agent.toml") as log:
        yield log
    Path(SOCKETS, f"{name}.sock").unlink(missing_ok=True)


def until_serving(name: str) -> None:
    until(f"agent {name}", lambda: run("chancery-agent", "healthcheck", "-socketPath", f"{SOCKETS}/{name}.sock"), 60)


def logged(log: Path, text: str) -> list[Json]:
    lines = log.read_text().splitlines(keepends=True)
    return [json.loads(line) for line in lines if text in line and line.endswith("}\n")]
