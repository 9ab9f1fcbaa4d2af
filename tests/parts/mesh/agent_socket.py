"""The guide's way through the agent's socket."""

from cluster import get, kubectl, until
from installation import SERVERS, apply_policies, bundle, install_chancery
from page import follow, save
from traffic import (
    SHOP,
    call,
    check_callers,
    check_issuer,
    check_policies,
    deploy,
    no_failed_request,
    start_workloads,
    wait_for_renewals,
)


def socket_mesh() -> None:
    install_chancery({"server.config.issuance.default_x509_svid_ttl": "2m", "server.config.kubernetes.bundle_sync_time": "0s"})
    save("socket.yaml", "istiod-socket.yaml", "policies.yaml")
    follow("-f socket.yaml")
    apply_policies("policies.yaml")
    start_workloads()
    check_callers(*["example.org"] * 3)
    check_issuer(bundle())
    check_policies()


def socket_without_native_sidecar() -> None:
    deploy("prod", "classic", annotations={"sidecar.istio.io/nativeSidecar": "false"})
    [pod] = get("-n prod pods -l app=classic")["items"]
    assert "istio-proxy" in [container["name"] for container in pod["spec"]["containers"]]
    assert until("response", lambda: call("prod", "classic", SHOP)) == "spiffe://example.org/ns/prod/sa/classic"
    kubectl("-n prod delete deployment classic")


def socket_rotation() -> None:
    old = bundle()
    with no_failed_request():
        SERVERS.chancery("rotate")
        wait_for_renewals()
        check_issuer(bundle() - old)
