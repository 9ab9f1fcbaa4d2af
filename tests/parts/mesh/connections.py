"""Shows what locks do to HTTP and TCP connections that are already open, and what `k8s check` says about a wrong port."""

import time

from cluster import apply, failure, get, kubectl, until
from installation import SERVERS
from traffic import LOGS, deploy

STOLEN = "spiffe://example.org/ns/open/sa/stolen"
ECHO_SERVER = "busybox nc -ll -p 9000 -e busybox cat &"
# Keeps one TCP connection open, and opens the next when it ends. Logs its number for each echo.
ECHO_CLIENT = r"""
    number=0
    while sleep 0.5; do
        number=$((number + 1))
        while echo "echo $number"; do sleep 0.5; done | busybox nc db.open 9000 >>"/logs/$HOSTNAME"
    done &
"""


def log(name: str) -> list[str]:
    return [line for file in LOGS.glob(f"{name}-*") for line in file.read_text().split("\n")[:-1]]


def is_served(name: str) -> tuple[bool, bool]:
    """By HTTP and by TCP, during the next ten requests of a client. They take longer than five echoes."""
    start = len(log(name))
    until(f"requests of {name}", lambda: sum("http://" in line for line in log(name)[start:]) >= 10)
    lines = log(name)[start:]
    return any(line.startswith("ok ") for line in lines), any(line.startswith("echo ") for line in lines)


def wait_for(name: str, *, http: bool, tcp: bool, since: float, seconds: int = 120) -> None:
    until(f"state http={http} tcp={tcp} of {name}", lambda: is_served(name) == (http, tcp), seconds)
    print(f"{name}: http={http} tcp={tcp} within {time.monotonic() - since:.0f} s", flush=True)


def open_connections() -> None:
    """The proxies of this namespace reuse their HTTP connections."""
    apply("Namespace", "open", {"labels": {"istio-injection": "enabled"}})
    deploy("open", "db", script=ECHO_SERVER)
    for name in ("stolen", "bystander"):
        deploy("open", name, "http://db.open/cgi-bin/caller", script=ECHO_CLIENT)
        wait_for(name, http=True, tcp=True, since=time.monotonic())


def wrong_port() -> None:
    """Istio merges the container istio-proxy into its own."""
    proxy = {"name": "istio-proxy", "image": "auto", "env": [{"name": "CA_ADDR", "value": "chancery-istio.chancery.svc:15012"}]}
    apply("Pod", "port", {"namespace": "open"}, spec={"containers": [{"name": "app", "image": "localhost/busybox:1"}, proxy]})
    until("entry", lambda: "selects the pod; entry" in failure(lambda: SERVERS.chancery("k8s check open/port")))
    said = failure(lambda: SERVERS.chancery("k8s check open/port"))
    print(said, end="")
    assert "that Service has the port 443" in said and "the sidecar is not ready" in said, said
    kubectl("-n open delete pod port --wait=false")


def locked_id() -> None:
    start = time.monotonic()
    print(SERVERS.chancery(f"lock -spiffeID {STOLEN} -reason stolen"), end="")
    wait_for("stolen", http=False, tcp=False, since=start)
    wait_for("bystander", http=True, tcp=True, since=start)
    assert not any(line.startswith("failed ") for line in log("bystander")[-100:])
    start = time.monotonic()
    SERVERS.chancery(f"unlock -spiffeID {STOLEN}")
    wait_for("stolen", http=True, tcp=True, since=start)


def locked_node() -> None:
    """The policy cannot name a node. So the connections end only after the certificates have expired."""
    node, start = "spiffe://example.org/spire/istio/default/node/node1", time.monotonic()
    print(SERVERS.chancery(f"lock -spiffeID {node} -reason stolen"), end="")
    wait_for("bystander", http=False, tcp=False, since=start, seconds=300)
    [rule] = get("-n istio-system authorizationpolicy chancery-locks")["spec"]["rules"]
    assert all("/expired/" in principal for principal in rule["from"][0]["source"]["principals"]), rule
    SERVERS.chancery(f"unlock -spiffeID {node}")
    kubectl("delete namespace open --wait=false")
