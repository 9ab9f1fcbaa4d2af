"""Writes the images of the tests.

localhost/busybox:1 has a shell and the go-spiffe workload; it is also the sandbox image. localhost/spiffe-csi-driver:1 is the
SPIFFE CSI driver, and localhost/registrar:1 registers it with the kubelet.
"""

import os
import shutil
import subprocess
from pathlib import Path

import oci

FOLDER = Path(os.environ["KUBE_DIR"])


def build(image: str, program: str, module: str, package: str = ".") -> None:
    words = ["go", "build", "-buildvcs=false", "-o", str(FOLDER / image / "bin" / program), package]
    subprocess.run(words, cwd=module, env=os.environ | {"CGO_ENABLED": "0"}, check=True)


def write(image: str, *entrypoint: str) -> None:
    architecture = subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip()
    config = {"Env": ["PATH=/bin"], "Entrypoint": entrypoint, "Labels": {}}
    oci.write(FOLDER / f"images/{image}.tar", f"localhost/{image}:1", architecture, config, [oci.layer(FOLDER / image, {}, 0)], 0)


def main() -> None:
    build("busybox", "workload", "tests/interop/workloads/go")
    shutil.copy("/bin/busybox", FOLDER / "busybox/bin")
    for name in ("sh", "sleep", "tee", "cat", "timeout", "chown", "ln"):
        (FOLDER / "busybox/bin" / name).symlink_to("busybox")
    write("busybox", "/bin/sleep", "2147483647")
    for name, package in {"spiffe-csi-driver": "github.com/spiffe/spiffe-csi/cmd/spiffe-csi-driver", "registrar": "."}.items():
        build(name, name, "tests/parts/kube/csi", package)
        write(name, f"/bin/{name}")


if __name__ == "__main__":
    main()
