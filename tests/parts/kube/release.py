"""More releases of the chart, each named `chancery` in a namespace of its own, and the commands of the docs."""

import json
import re
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from cluster import (
    CHART,
    DIR,
    Json,
    add_volumes,
    apply,
    delete_for_replacement,
    get,
    kubectl,
    read_page,
    run,
    until,
)

CHART_FILE = "chancery-chart-VERSION.tgz"

CSI_DRIVER = {"image": "localhost/spiffe-csi-driver:1", "registrarImage": "localhost/registrar:1", "kubeletDir": f"{DIR}/kubelet"}


@dataclass(frozen=True)
class Release:
    namespace: str

    def add_volumes(self, count: int) -> None:
        add_volumes(f"{self.namespace}-{uuid.uuid4().hex[:6]}", count)

    def helm(self, values: Json, flags: str = "--wait", chart: str | Path = CHART) -> str:
        words = f"upgrade --install chancery {chart} -n {self.namespace} --reset-then-reuse-values --timeout 8m -f - {flags}"
        return run("helm", *words.split(), stdin=json.dumps(values))

    def kubectl(self, line: str) -> str:
        return kubectl(f"-n {self.namespace} {line}")

    def delete_for_replacement(self, objects: str) -> None:
        delete_for_replacement(objects, self.namespace)

    def chancery(self, line: str) -> str:
        return self.kubectl(f"exec chancery-server-0 -- chancery {line}")

    def pod(self, number: int) -> Json:
        return dict(get(f"-n {self.namespace} pod chancery-server-{number}"))

    def members(self) -> set[str]:
        """Waits until the cluster is healthy, and returns the IDs of its members."""
        status = until("healthy cluster", lambda: json.loads(self.chancery("cluster status -check -output json")))
        return {member["id"] for member in status["members"]}

    def delete_record(self) -> None:
        """Lets another cluster take the place of this one."""
        kubectl(f"-n kube-public delete configmap {self.namespace}.chancery-bundle --ignore-not-found")

    def add_backup_secret(self) -> None:
        """The commands of the installation guide, in a namespace that exists."""
        lines = [line for line in examples("guides/kubernetes.md", "sh")[0].splitlines() if "backup-key" in line]
        self.shell("\n".join(lines))

    def shell(self, script: str) -> str:
        """Runs commands of the docs for this release."""
        if CHART_FILE in script:
            run("tar", "-C", Path(CHART).parent, "-czf", DIR / CHART_FILE, "chancery")
        script = re.sub(r"(-n|--namespace) chancery\b", rf"\1 {self.namespace}", script).replace(CHART, str(Path(CHART).resolve()))
        return run("bash", "-euo", "pipefail", "-c", f"cd {DIR}\n{script}")


@contextmanager
def release(namespace: str) -> Iterator[Release]:
    """Creates the namespace and three volumes. After a failure the release stays, for its logs."""
    apply("Namespace", namespace)
    servers = Release(namespace)
    servers.add_volumes(3)
    yield servers
    run("helm", "uninstall", "chancery", "-n", namespace, "--wait")
    kubectl(f"delete namespace {namespace} --wait=false")
    servers.delete_record()


def examples(page: str, language: str, heading: str = "") -> list[str]:
    """The code blocks of a page of the docs, from a heading on."""
    text = read_page(page)
    return re.findall(rf"^```{language}\n(.*?)^```", text[text.index(heading) :], re.DOTALL | re.MULTILINE)
