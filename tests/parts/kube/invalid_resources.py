"""Steps in which the pod `web` must keep or regain its identity."""

import json
import time

from cluster import (
    Json,
    chancery,
    delete_for_replacement,
    entries,
    get,
    kubectl,
    run,
    until,
)

KEPT = "the last valid spec still applies"


def patch_rule(spec: Json) -> None:
    kubectl("patch clusterspiffeid web --type merge -p", json.dumps({"spec": spec}))


def leader_pod() -> str:
    status = json.loads(chancery("cluster status -output json"))
    return next(str(member["peer"]).split(".")[0] for member in status["members"] if member["id"] == status["leader"])


def template_typo() -> None:
    until("status", lambda: get("clusterspiffeid web").get("status", {}).get("lastValidSpec"))
    before = entries()
    for typo in ("{{ .PodMeta.Name }.svc", "{{ .PodMeta.Name }}..svc"):
        patch_rule({"dnsNameTemplates": [typo]})
        until("status", lambda: (rule := get("clusterspiffeid web"))["status"]["observedGeneration"] == rule["metadata"]["generation"])
        assert KEPT in get("clusterspiffeid web")["status"]["error"]
        assert KEPT in kubectl("describe clusterspiffeid web").partition("Events:")[2]
        assert entries() == before
    events = len(get("events --field-selector reason=CannotBeApplied")["items"])
    delete_for_replacement(f"pod {leader_pod()}")
    until("Event of the new leader", lambda: len(get("events --field-selector reason=CannotBeApplied")["items"]) > events)
    until("condition", lambda: KEPT in chancery("cluster status"))
    assert until("entries", entries) == before
    assert "dnsNameTemplates" not in json.loads(get("clusterspiffeid web")["status"]["earlierSpec"])
    patch_rule({"dnsNameTemplates": None})
    until("status without the earlier spec", lambda: "earlierSpec" not in get("clusterspiffeid web")["status"])
    until("healthy cluster", lambda: chancery("cluster status -check"))


def node_registered_again() -> None:
    node = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": "node1", "labels": get("node node1")["metadata"]["labels"]}}
    kubectl("delete node node1")
    run("kubectl", "create", "-f", "-", stdin=json.dumps(node))
    began, uid = time.monotonic(), get("node node1")["metadata"]["uid"]
    # `kubectl exec` needs the Node's address, which the kubelet reports within ten seconds.
    until("agent with the new ID", lambda: uid in chancery("agent list"), 60)
    until("identity", lambda: "SPIFFE ID: " in chancery("k8s check default/web"), 60)
    print(f"the pod has its identity again after at most {time.monotonic() - began:.1f} s")
