"""The steps of tests/parts/kubernetes, in order. Arguments select some of them by name."""

import base64
import json
import os
import re
import signal
import sys
import time
from datetime import datetime

from agent_rollout import agent_rollout
from agents_only import agents_only
from attestation import bad_tokens, selectors
from cluster import CHART, DIR, SERVERS, Api, Json, add_volumes, agent, agent_folder, apply, chancery, documented, entries, failure, get, helm
from cluster import delete_for_replacement, kubectl, logged, pod_token, process, run, until, until_serving
from delegation import broker, secret_store
from department import department, department_restored_after_theft, namespace_deleted, parent_volumes_lost
from from_spire import from_spire
from invalid_resources import node_registered_again, template_typo
from load_job import load_job
from locked_node import locked_node
from mounted_bundle import mounted_bundle
from platforms import platform
from recovery import all_volumes_lost, passphrase_lost, reinstalled, roots_changed_after_backup, scheduled_backups, two_volumes_lost
from release import Release, examples
from rendering import chart, external_address, extra_lists, production_settings, refused_values, same_rendering, usual_values, without_servers
from static_pods import static_pod
from upgrades import applied_by_kubectl, changed_annotation, config_typo, live_checks, released_chart, reused_values, rules_in_upgrades

WEB = "spiffe://example.org/ns/default/sa/default"
# Connects to itself by mutual TLS twice a second, which fails without a valid SVID.
WORKLOAD = f"""
    (echo serve {WEB}; until [ -s /out ]; do sleep 1; done; read _ address </out
     while sleep 0.5; do echo dial $address {WEB}; echo state; done) | workload '' | tee /out
"""


def members(count: int) -> dict[str, Json]:
    """Waits until the cluster has so many members, all of them reachable voters. Returns them by pod."""

    def settled() -> dict[str, Json] | None:
        status = json.loads(chancery("cluster status -check -output json"))
        found = {member["peer"].split(".")[0]: member | {"leads": member["id"] == status["leader"]} for member in status["members"]}
        return found if len(status["members"]) == count and all(member["role"] in ("leader", "voter") for member in found.values()) else None

    kubectl("-n chancery rollout status statefulset/chancery-server --timeout 5m")
    return until(f"{count} voters", settled)


def ids(count: int = 3) -> dict[str, str]:
    return {pod: member["id"] for pod, member in members(count).items()}


def check_workload() -> None:
    """The workload receives one more SVID, and has never been without a valid one."""

    def serials() -> set[str]:
        log = kubectl("logs web")
        assert not re.search("^(?!ok ).", log, re.M), log[-2000:]
        return set(re.findall(rf"^ok {WEB} (\w+)", log, re.M))

    before = serials()
    until("new SVID", lambda: serials() - before)
    assert get("pod web")["status"]["containerStatuses"][0]["restartCount"] == 0


def install() -> None:
    add_volumes("first", 3)
    values = "localhost,registrar.privilegedIDs[0]=spiffe://example.org/chancery-load"
    Release("chancery").shell(examples("guides/kubernetes.md", "sh")[0].replace("registry.example.org", values))
    members(3)
    until("deletion of the test's entries", lambda: not entries())
    assert f"/spire/agent/k8s_psat/default/{get('node node1')['metadata']['uid']}" in chancery("agent list")


def first_pod() -> None:
    image = f"image: localhost/busybox:1\n      command: {json.dumps(['sh', '-c', WORKLOAD])}"
    run("kubectl", "apply", "-f", "-", stdin=re.sub("image: .*", lambda _: image, documented("guides/kubernetes.md", 1)))
    kubectl("wait pod/web --for condition=Ready --timeout 2m")
    assert "No ClusterSPIFFEID exists" in failure(lambda: chancery("k8s check web"))
    run("kubectl", "apply", "-f", "-", stdin=documented("guides/kubernetes.md") + "  ttl: 80s\n  autoPopulateDNSNames: true\n")
    check_workload()
    print(chancery("k8s check default/web"), end="")
    apply("Service", "front", spec={"selector": {"app": "web"}, "ports": [{"port": 443}]})
    until("DNS name", lambda: "front.default.svc.cluster.local" in entries()[0]["dns_names"])
    until("status", lambda: get("clusterspiffeid web").get("status", {}).get("stats", {}).get("entriesToSet") == 1)


def idle_agent() -> None:
    """The kubelet's probes must not make the agent attest a caller, which would list the node's pods."""

    def count(metrics: str, series: str) -> float:
        return sum(float(line.split()[-1]) for line in metrics.splitlines() if re.match(series, line))

    pod = get("-n chancery pods -l app.kubernetes.io/component=agent")["items"][0]

    def probes() -> float:
        return count(kubectl("get --raw /api/v1/nodes/node1/proxy/metrics/probes"), f"prober_probe_total.*{pod['metadata']['uid']}")

    def attestations() -> float:
        return count(run("curl", "-fsS", f"http://{pod['status']['podIP']}:8083/metrics"), "chancery_agent_workload_attestations_total")

    before, probed = attestations(), probes()
    until("three probes", lambda: probes() >= probed + 3)
    assert attestations() == before > 0


def custom_resources() -> None:
    spec = {"spiffeID": "spiffe://example.org/vm", "parentID": "spiffe://example.org/host", "selectors": ["unix:uid:7"], "federatesWith": ["b.test"]}
    apply("ClusterStaticEntry", "vm", spec=spec)
    until("error", lambda: "no bundle of b.test" in kubectl("get clusterstaticentry vm"))
    partner = {"trustDomain": "b.test", "bundleEndpointURL": "https://127.0.0.1:1/", "bundleEndpointProfile": {"type": "https_web"}}
    apply("ClusterFederatedTrustDomain", "b", spec=partner | {"trustDomainBundle": chancery("bundle show -format spiffe")})
    until("status", lambda: get("clusterstaticentry vm")["status"].items() >= {"rendered": True, "masked": False, "set": True}.items())
    assert "b.test" in chancery("federation list -status")
    kubectl("delete clusterstaticentry/vm clusterfederatedtrustdomain/b")
    until("deletion", lambda: len(entries()) == 1 and "b.test" not in chancery("federation list -status") + chancery("bundle list"))


def agent_config_typo() -> None:
    def agents() -> tuple[int, list[str]]:
        pods = get("-n chancery pods -l app.kubernetes.io/component=agent")["items"]
        return get("-n chancery daemonset chancery-agent")["metadata"]["generation"], [pod["metadata"]["uid"] for pod in pods]

    before = agents()
    assert "log_levl" in failure(lambda: helm({"agent": {"config": {"log_levl": "debug"}}}))
    assert agents() == before
    kubectl("-n chancery delete job -l app.kubernetes.io/component=validate")
    # The typo must not reach a pod that starts later either.
    kubectl("-n chancery delete pod -l app.kubernetes.io/component=agent")
    until_serving("api")
    helm({})
    check_workload()


def leader_deleted() -> None:
    before = ids(), entries()
    delete_for_replacement(f"pod {next(pod for pod, member in members(3).items() if member['leads'])}")
    assert (ids(), entries()) == before


def rollout() -> None:
    """To a newer chart and image, whose agent asks the kubelet with its token."""
    before = ids()
    tag = get("-n chancery pod chancery-server-0")["spec"]["containers"][0]["image"].rpartition(":")[2]
    for image in ("localhost/chancery", "localhost/chancery-agent"):
        run("ctr", "-a", DIR / "containerd.sock", "-n", "k8s.io", "images", "tag", "--force", f"{image}:{tag}", f"{image}:99.0.0")
    run("helm", "package", CHART, "--version", "99.0.0", "--app-version", "99.0.0", "--destination", DIR)
    watch = "kubectl -n chancery get statefulset chancery-server --watch -o jsonpath={.status.availableReplicas}"
    with process(DIR / "ready-replicas", *watch.split()) as log:
        # The new members of later steps need not wait as long as that of `mounted_bundle`.
        server = {"config": {"kubernetes": {"bundle_sync_time": "5s"}}}
        helm({"agent": {"podSource": "kubelet"}, "server": server}, DIR / "chancery-99.0.0.tgz")
        assert ids() == before
    assert set(log.read_text()) == {"2", "3"}, log.read_text()
    assert all(pod["spec"]["containers"][0]["image"].endswith(":99.0.0") for pod in get("-n chancery pods")["items"])
    check_workload()


def volume_lost() -> None:
    before = ids()
    add_volumes("new", 1)
    delete_for_replacement("pvc/data-chancery-server-0 pod/chancery-server-0")
    until("new member", lambda: ids()["chancery-server-0"] not in before.values())
    assert len(ids().items() & before.items()) == 2


def wrong_pod() -> None:
    """A server that has the secret and claims the name of a running pod does not replace it."""
    before, folder = ids(), DIR / "wrong"
    folder.mkdir()
    (folder / "secret").touch(0o600)
    (folder / "secret").write_bytes(base64.b64decode(get("-n chancery secret chancery-server")["data"]["cluster-secret"]))
    peers = [f"chancery-server-{number}.{SERVERS}:8082" for number in range(3)]
    (folder / "chancery.toml").write_text(f"""
        trust_domain = "example.org"
        data_dir = "{folder}/data"
        api = {{ address = "127.0.0.1:8081", admin_socket = "{folder}/api.sock" }}
        peer.advertise = "{peers[1]}"
        cluster = {{ peers = {peers}, secret_file = "{folder}/secret" }}
    """)
    with process(folder / "log", "chancery", "server", "run", "-config", folder / "chancery.toml") as log:
        until("refusal", lambda: "the joining node does not answer at" in log.read_text(), 60)
    assert ids() == before


def all_stopped() -> None:
    before = ids()
    kubectl("-n chancery scale statefulset/chancery-server --replicas 0")
    kubectl("-n chancery wait pod -l app.kubernetes.io/component=server --for delete --timeout 1m")
    kubectl("-n chancery scale statefulset/chancery-server --replicas 3")
    assert ids() == before


def scaling() -> None:
    """The second time, the two new pods get the volumes of removed members."""
    before = ids()
    add_volumes("more", 2)
    for replicas in (5, 3, 5, 3):
        kubectl(f"-n chancery scale statefulset/chancery-server --replicas {replicas}")
        assert ids(replicas).items() >= before.items()
    check_workload()


def api_server_down() -> None:
    token, before = pod_token("late", "node2"), entries()
    pid = int(run("pgrep", "-x", "kube-apiserver"))
    output = next(DIR.glob("podlogs/default_web_*/*/0.log"))
    agent_folder("late", token)
    os.kill(pid, signal.SIGSTOP)
    try:
        with agent("late", token) as log:
            serials = set(re.findall(rf"{WEB} (\w+)", output.read_text()))
            until("error", lambda: "unable to validate token with TokenReview API" in log.read_text())
            until("new SVID", lambda: set(re.findall(rf"{WEB} (\w+)", output.read_text())) - serials)
    finally:
        os.kill(pid, signal.SIGCONT)
    assert until("entries", entries) == before


def pod_deleted() -> None:
    check_workload()
    print(f"{kubectl('logs web').splitlines().count(f'ok {WEB}')} handshakes, none failed")
    kubectl("delete pod web --now")
    until("deletion of the entry", lambda: not entries(f"-spiffeID {WEB}"))


def thousand_pods() -> None:
    """Prints the time from binding a pod to its SVID at the agent, for 20 pods a second."""
    count, api, bound = 1000, Api(), {}
    template = "spiffe://example.org/many/{{ .PodMeta.Name }}"
    apply("ClusterSPIFFEID", "many", spec={"spiffeIDTemplate": template, "podSelector": {"matchLabels": {"app": "many"}}})
    for number in range(count):
        spec = {"schedulerName": "none", "containers": [{"name": "c", "image": "none"}]}
        api.post("/api/v1/namespaces/default/pods", {"metadata": {"name": f"p{number}", "labels": {"app": "many"}}, "spec": spec})
    with agent("many", pod_token("many", "node-many")) as log:
        until_serving("many")
        start = time.time()
        for number in range(count):
            time.sleep(max(0, start + number / 20 - time.time()))
            bound[f"p{number}"] = time.time()
            api.post(f"/api/v1/namespaces/default/pods/p{number}/binding", {"metadata": {"name": f"p{number}"}, "target": {"name": "node-many"}})
        until("SVID for each pod", lambda: len(logged(log, "SVID updated")) >= count)
    arrived = {line["spiffe_id"].split("/")[-1]: line["timestamp"] for line in reversed(logged(log, "SVID updated"))}
    times = sorted(1000 * (datetime.fromisoformat(arrived[name]).timestamp() - at) for name, at in bound.items())
    print(f"median {times[count // 2]:.0f} ms, 99th percentile {times[count * 99 // 100]:.0f} ms, slowest {times[-1]:.0f} ms")


def hsm() -> None:
    """A second release, whose servers share a token through the socket of a p11-kit server."""
    folder = DIR / "hsm"
    (folder / "tokens").mkdir(parents=True)
    (folder / "softhsm.conf").write_text(f"directories.tokendir = {folder}/tokens\n")
    os.environ["SOFTHSM2_CONF"] = str(folder / "softhsm.conf")
    for name in ("pin", "so-pin"):
        (folder / name).touch(0o600)
        (folder / name).write_text(os.urandom(8).hex())
    module = "/usr/lib/softhsm/libsofthsm2.so"
    keys = f'backend = "pkcs11", pkcs11 = {{ module = "{module}", token_label = "chancery", pin_file = "{folder}/pin" }}'
    (folder / "init.toml").write_text(f'trust_domain = "a"\ndata_dir = "{folder}/data"\napi.address = "127.0.0.1:1"\nkeys = {{ {keys} }}')
    run("chancery", "hsm", "init", "-config", folder / "init.toml", "-soPinFile", folder / "so-pin")
    apply("Namespace", "hsm")
    kubectl(f"-n hsm create secret generic hsm-pin --from-file {folder}/pin")
    add_volumes("hsm", 3)
    (folder / "run").mkdir()
    socket = folder / "run/p11-kit.sock"
    with process(folder / "log", "p11-kit", "server", "--foreground", "--name", socket, "--provider", module, "pkcs11:token=chancery"):
        until("socket", socket.exists)
        os.chown(socket, 65532, 65532)
        values = documented("guides/kubernetes.md#hsm").replace("path: /run/p11-kit", f"path: {socket.parent}")
        flags = "trustDomain=hsm.test,dev=true,agent.enabled=false,registrar.enabled=false"
        run("helm", "install", "hsm", CHART, "-n", "hsm", "--wait", "--set", flags, "-f", "-", stdin=values)
        assert chancery("bundle show", "hsm").count("BEGIN CERTIFICATE") == 1
        run("helm", "uninstall", "hsm", "-n", "hsm", "--wait")


STEPS = [chart, refused_values, same_rendering, install, extra_lists, usual_values, first_pod, idle_agent, custom_resources, template_typo]
STEPS += [production_settings, without_servers, external_address, reused_values, live_checks, applied_by_kubectl, rules_in_upgrades]
STEPS += [node_registered_again, config_typo, agent_config_typo, changed_annotation, load_job, leader_deleted]
STEPS += [mounted_bundle, rollout, volume_lost, wrong_pod, scaling]
STEPS += [bad_tokens, selectors, static_pod, secret_store, broker, api_server_down, pod_deleted, all_stopped, agent_rollout, locked_node]
STEPS += [reinstalled, scheduled_backups, two_volumes_lost, all_volumes_lost, roots_changed_after_backup, passphrase_lost]
STEPS += [hsm, released_chart, platform, from_spire]
STEPS += [parent_volumes_lost, department_restored_after_theft, namespace_deleted, department, agents_only, thousand_pods]


def main() -> None:
    start = time.monotonic()
    for step in STEPS:
        if step.__name__ in sys.argv[1:] or len(sys.argv) == 1:
            print(f"-- {step.__name__} ({time.monotonic() - start:.0f} s)", flush=True)
            try:
                step()
            except Exception:
                print(kubectl("get pods -A --field-selector spec.nodeName=node1"))
                print(kubectl("-n chancery logs -l app.kubernetes.io/name=chancery --prefix --ignore-errors --tail 8"))
                raise


if __name__ == "__main__":
    main()
