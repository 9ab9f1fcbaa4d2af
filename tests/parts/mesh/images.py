"""Writes and imports the images of istiod and of the proxy. The proxy has a stock Envoy, without Istio's extensions."""

import os
import re
import shutil
from pathlib import Path

import oci
from cluster import DIR, run

ISTIO = Path(os.environ["ISTIO_DIR"])


def import_image(name: str, program: str, files: dict[str, str | Path]) -> None:
    tree = DIR / name
    for path, source in (files | {f"/usr/local/bin/{program}": ISTIO / program}).items():
        target = tree / path.lstrip("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(source, target)
        target.chmod(0o755)
    config = {"User": "1337:1337", "Env": ["PATH=/usr/local/bin"], "Entrypoint": [f"/usr/local/bin/{program}"], "Labels": {}}
    archive = DIR / f"{name}.tar"
    oci.write(archive, f"localhost/{name}:1", run("dpkg", "--print-architecture").strip(), config, [oci.layer(tree, {}, 0)], 0)
    run("ctr", "-a", DIR / "containerd.sock", "-n", "k8s.io", "images", "import", archive)
    shutil.rmtree(tree)


def images() -> None:
    programs = {"/usr/local/bin/envoy": os.environ["ENVOY"], "/usr/local/bin/nft": "/usr/sbin/nft"}
    libraries = {path: path for path in re.findall(r"(/\S+) \(0x", run("ldd", *programs.values()))}
    bootstrap = {"/var/lib/istio/envoy/envoy_bootstrap_tmpl.json": ISTIO / "envoy_bootstrap.json"}
    import_image("proxyv2", "pilot-agent", programs | libraries | bootstrap)
    import_image("pilot", "pilot-discovery", {})
