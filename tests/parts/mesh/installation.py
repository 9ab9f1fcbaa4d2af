"""Installs and removes what each part of the guide needs."""

import json

from cluster import Json, get, kubectl, run, until
from page import shell
from release import CHART_FILE, Release
from traffic import certificates

SERVERS = Release("chancery")


def install_chancery(values: Json) -> None:
    SERVERS.add_volumes(3)
    flags = " ".join(f"--set-json '{key}={json.dumps(value)}'" for key, value in ({"trustDomain": "example.org", "dev": True} | values).items())
    shell(f"helm install chancery {CHART_FILE} -n chancery --create-namespace --wait {flags}")


def remove_all() -> None:
    """Leaves an empty cluster. Pods with the CSI driver's volume must end before the driver does."""
    kubectl("delete deployment outside --ignore-not-found")
    kubectl("delete namespace prod open istio-ingress --ignore-not-found")
    for name, namespace in {"istiod": "istio-system", "istio-base": "istio-system", "chancery": "chancery"}.items():
        run("helm", "uninstall", name, "-n", namespace, "--wait", "--ignore-not-found")
    kubectl("delete namespace istio-system chancery --ignore-not-found")
    SERVERS.delete_record()
    kubectl("delete configmap -A --field-selector metadata.name=istio-ca-root-cert")


def apply_policies(file: str) -> None:
    """istiod may be ready before its webhook is reachable."""
    until("policies", lambda: shell(f"kubectl apply -f {file}"))


def bundle() -> set[str]:
    return set(certificates(SERVERS.kubectl("exec service/chancery-server -- chancery bundle show")))


def published_roots(namespace: str) -> set[str]:
    return set(certificates(get(f"-n {namespace} configmap istio-ca-root-cert")["data"]["root-cert.pem"]))
