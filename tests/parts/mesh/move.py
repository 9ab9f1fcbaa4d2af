"""Moves a running mesh from istiod's CA to Chancery, and back."""

from cluster import DIR, until
from installation import apply_policies, bundle, install_chancery, published_roots
from page import block, follow, shell
from traffic import (
    certificates,
    check_callers,
    check_issuer,
    check_policies,
    no_failed_request,
    proxies,
    restart,
    restart_proxies,
    rolled_out,
    start_workloads,
    wait_for_renewals,
)

OLD, NEW = "cluster.local", "example.org"


def stock_mesh() -> None:
    """Istio with its defaults, and policies that name its principals."""
    install_chancery({"agent.enabled": False, "istio.maxTTL": "2m"})
    shell("kubectl create namespace istio-system\n" + block("-f istiod.yaml").replace("-f istiod.yaml", ""))
    (DIR / "old-policies.yaml").write_text(block("# policies.yaml").replace(NEW, OLD))
    apply_policies("old-policies.yaml")
    start_workloads()
    check_callers(OLD, OLD, OLD)
    check_policies()


def old_root() -> set[str]:
    return set(certificates((DIR / "istio-root.pem").read_text()))


def check_roots(expected: set[str]) -> None:
    for proxy in proxies():
        assert set(proxy["roots"]) == expected


def wait_for_ca(address: str) -> None:
    until(f"mesh that calls only {address}", lambda: follow('"CA_ADDR"').split() == [address])


def switch(step: str, before: str, after: str) -> None:
    """Restarts `web` first, so that proxies of the two CAs call each other in both directions."""
    shell(step.replace("restart_proxies\n", ""))
    restart("web")
    check_callers(web=after, shop=before, gateway=before)
    check_policies()
    restart_proxies()
    check_callers(after, after, after)


def trust_both_roots() -> None:
    with no_failed_request():
        follow("get secret istio-ca-secret")
        follow(">istio-root.pem")
        follow(">chancery-roots.pem")
        rolled_out("prod", "istio-ingress")
        check_roots(old_root() | bundle())
        check_issuer(old_root())


def switch_proxies() -> None:
    with no_failed_request():
        switch(block("trustDomain=example.org,"), OLD, NEW)
        wait_for_ca("chancery-istio.chancery.svc:443")
        check_issuer(bundle())
        assert not bundle() & old_root()


def remove_old_ca() -> None:
    with no_failed_request():
        follow("istio.publish=true")
        follow("--set istio.extraRoots=")
        until("ConfigMap without the old root", lambda: published_roots("prod") == bundle())
        wait_for_renewals()
        check_roots(bundle())
        # The webhook and the configuration of new proxies now depend on Chancery's certificate for istiod.
        restart_proxies()
        check_callers(NEW, NEW, NEW)
        check_policies()


def way_back() -> None:
    with no_failed_request():
        follow("set_chancery --set-file")
        follow(">current-roots.pem")
        switch(block("trustDomain=cluster.local,"), NEW, OLD)
        wait_for_ca("istiod.istio-system.svc:15012")
        follow("istio.enabled=false")
        restart_proxies()
        check_roots(old_root())
        check_callers(OLD, OLD, OLD)
        check_policies()
    assert follow("delete secret cacerts").count("deleted") == 2
