"""Steps in which an upgrade must not cost the quorum."""

import json

from cluster import CHART, DIR, Json, apply, failure, get, kubectl, run, until
from release import Release, examples, release
from rendering import AGENTS_ONLY, DEPARTMENT, settings

# The commits of the released charts, from 0.2.0 to the last one.
RELEASES = ["92c192f", "e250364d", "18540684", "6d53fd66"]
NO_NODE = {"nodeSelector": {"example.org/none": "none"}}
TYPO = {"server": {"config": {"issuance": {"ca_tll": "72h"}}}}

# Without a namespace, with a label of Helm's, after a comment, and in a list.
EXTRA_OBJECTS = [
    """{apiVersion: v1, kind: ConfigMap, metadata: {name: extra-first, labels: {app.kubernetes.io/instance: other}}}
--- # the second
{apiVersion: v1, kind: ConfigMap, metadata: {name: extra-second}}""",
    "{apiVersion: v1, kind: List, items: [{apiVersion: v1, kind: ConfigMap, metadata: {name: extra-listed}}]}",
    "{apiVersion: spire.spiffe.io/v1alpha1, kind: ClusterSPIFFEID, metadata: {name: extra-rule}, spec: {className: none, spiffeIDTemplate: 'spiffe://example.org/a'}}",
]


def is_ready(pod: Json) -> bool:
    return any(container["ready"] for container in pod["status"].get("containerStatuses", []))


def kill(container: Json) -> None:
    run("ctr", "-a", DIR / "containerd.sock", "-n", "k8s.io", "tasks", "kill", container["containerID"].split("/")[-1])


def check_stuck_rollout(servers: Release, chart: str = CHART) -> None:
    """Forces the typo past the check. Server 0 must start with its old configuration, as a container and as a new pod."""
    servers.helm(TYPO, "--no-hooks", chart)
    until("error of server 2", lambda: "ca_tll" in servers.kubectl("logs chancery-server-2"))
    for number in (0, 1):
        container = servers.pod(number)["status"]["containerStatuses"][0]
        kill(container)
        until("restart", lambda n=number, old=container: servers.pod(n)["status"]["containerStatuses"][0]["restartCount"] > old["restartCount"])
        until("ready server", lambda n=number: is_ready(servers.pod(n)))
    servers.delete_for_replacement("pod chancery-server-0")
    until("ready server", lambda: is_ready(servers.pod(0)))
    until("write", lambda: servers.chancery("token generate"))

    run("helm", "rollback", "chancery", "-n", servers.namespace)
    servers.delete_for_replacement("pod chancery-server-2")
    servers.kubectl("rollout status statefulset/chancery-server --timeout 5m")


def config_typo() -> None:
    servers = Release("chancery")
    members, pods = servers.members(), [servers.pod(number)["metadata"]["uid"] for number in range(3)]
    assert "issuance.ca_tll" in failure(lambda: servers.helm(TYPO))
    assert [servers.pod(number)["metadata"]["uid"] for number in range(3)] == pods
    servers.kubectl("delete job -l app.kubernetes.io/component=validate")
    servers.helm({})
    check_stuck_rollout(servers)
    assert servers.members() == members


def changed_annotation() -> None:
    """The right to patch a pod is not the right to configure its server."""
    servers = Release("chancery")
    pod = servers.pod(2)
    changed = pod["metadata"]["annotations"]["chancery.toml"] + "# changed\n"
    run("kubectl", "-n", servers.namespace, "annotate", "--overwrite", "pod", "chancery-server-2", f"chancery.toml={changed}")
    kill(pod["status"]["containerStatuses"][0])
    until("error of server 2", lambda: "CHANCERY_CONFIG_SHA256" in servers.kubectl("logs chancery-server-2"))
    servers.delete_for_replacement("pod chancery-server-2")
    until("ready server", lambda: is_ready(servers.pod(2)))


def released_chart() -> None:
    """An upgrade from the last release's chart keeps the members and their secret, also after a failed rollout."""
    old = DIR / "released.tgz"
    run("git", "archive", "--prefix", "chancery/", "-o", old, f"{RELEASES[-1]}:{CHART}")
    with release("released") as servers:
        values: Json = {"trustDomain": "example.org", "registrar": {"className": "released"}, "agent": {"socketDir": "/run/chancery-agent/released"}}
        # The node has only the images of this version, which form a cluster without a passphrase only if that is allowed.
        values["server"] = {"config": {"keys": {"disk": {"allow_unencrypted": True}}}}
        version = run("chancery", "--version").split()[1]
        servers.helm(values | {"image": {"tag": version}}, "--wait --skip-crds", old)
        members, secret = servers.members(), get("-n released secret chancery-server")["data"]
        run("helm", "upgrade", "chancery", CHART, "-n", "released", "--reuse-values", "--dry-run=server")
        check_stuck_rollout(servers)
        servers.helm({})
        assert servers.members() == members and get("-n released secret chancery-server")["data"] == secret
        servers.helm({"gitOps": True})
        assert servers.members() == members


def without_pods(class_name: str) -> Json:
    """The values of a release whose pods never start."""
    server = NO_NODE | {"storage": {"className": "none"}}
    return {"trustDomain": "example.org", "registrar": {"className": class_name}, "server": server, "agent": NO_NODE}


def reused_values() -> None:
    """An upgrade from each released chart keeps the lifetimes, and accepts new values."""
    old = DIR / "reused.tgz"
    for commit in RELEASES:
        run("git", "archive", "--prefix", "chancery/", "-o", old, f"{commit}:{CHART}")
        Release("reused").helm(without_pods("reused"), "--create-namespace --skip-crds", old)
        run("helm", *f"upgrade chancery {CHART} -n reused --reuse-values --no-hooks --set agent.config.log_level=debug".split())
        assert "issuance" not in settings(get("-n reused statefulset chancery-server"))
        assert settings(get("-n reused daemonset chancery-agent"), "agent.toml")["log_level"] == "debug"
        run("helm", "uninstall", "chancery", "-n", "reused")
    kubectl("delete namespace reused --wait=false")


def live_checks() -> None:
    """The chart refuses to detach a department from its parent, and to stop its last ready server."""
    servers = Release("checked")
    servers.helm(without_pods("checked") | DEPARTMENT | {"dev": True}, "--create-namespace --skip-crds")
    detached = {"department": {"existingSecret": "", "prefix": ""}}
    assert "--cascade=orphan" in failure(lambda: servers.helm(detached, "--no-hooks"))
    assert "cannot be changed" in failure(lambda: servers.helm({"trustDomain": "exmaple.org"}, "--no-hooks"))
    rendered = run("helm", *f"template chancery {CHART} -n checked -s templates/server.yaml -f -".split(), stdin=json.dumps(without_pods("checked")))
    assert "forbidden" in failure(lambda: run("kubectl", "apply", "--dry-run=server", "-f", "-", stdin=rendered))

    def make_ready(number: int, total: int) -> None:
        status = '{"status":{"phase":"Running","conditions":[{"type":"Ready","status":"True"}]}}'
        until("pod", lambda: run("kubectl", "-n", "checked", "patch", "pod", f"chancery-server-{number}", "--subresource=status", "-p", status))
        until("ready pod", lambda: get("-n checked statefulset chancery-server")["status"].get("readyReplicas") == total)

    servers.helm({"server": {"replicas": 5}}, "--no-hooks")
    make_ready(4, 1)
    assert "last server that can sign" in failure(lambda: servers.helm({}, "--no-hooks"))
    servers.helm({"server": {"updateStrategy": {"type": "OnDelete"}}}, "--no-hooks")
    make_ready(3, 2)
    assert "last server that can sign" in failure(lambda: servers.helm({"server": {"replicas": 3}}, "--no-hooks"))
    servers.helm({"server": {"updateStrategy": {"type": "RollingUpdate"}}}, "--no-hooks")
    run("helm", "uninstall", "chancery", "-n", "checked")
    kubectl("delete namespace checked --wait=false")


def applied_by_kubectl() -> None:
    """The manual's commands apply a changed configuration while the earlier Job still exists, and leave a release with the same name alone."""
    apply("Namespace", "applied")
    of_other_release = "-n chancery get daemonsets,services,rolebindings -o name"
    before = kubectl(of_other_release)
    script = examples("reference/helm-chart.md", "sh", "## GitOps")[0].replace("values.yaml", "applied.json")
    script = script.replace("release_namespace=chancery", "release_namespace=applied")
    for level in ("warn", "debug"):
        agent = AGENTS_ONLY["agent"] | NO_NODE | {"config": {"log_level": level}}
        rules = {"clusterSPIFFEIDs": {"removed": {"allPods": True, "spiffeIDTemplate": "spiffe://example.org/a"}} if level == "warn" else {}}
        values = {"agent": agent, "identities": rules, "extraObjects": EXTRA_OBJECTS if level == "warn" else []}
        (DIR / "applied.json").write_text(json.dumps(without_pods("applied") | AGENTS_ONLY | values))
        Release("applied").shell(script)
        assert settings(get("-n applied daemonset chancery-agent"), "agent.toml")["log_level"] == level
        assert ("chancery-removed" in kubectl("get clusterspiffeids -o name")) == (level == "warn")
        extra = kubectl("-n applied get configmaps,clusterspiffeids -o name")
        assert extra.count("/extra-") == (4 if level == "warn" else 0), extra
        assert kubectl(of_other_release) == before
    kubectl("delete namespace applied --wait=false")


def rules_in_upgrades() -> None:
    """No upgrade widens a rule by a blank selector, and the rules of failed upgrades do not stay."""
    apply("Namespace", "rules")
    agents = Release("rules")
    rule = {"spiffeIDTemplate": "spiffe://example.org/a", "podSelector": {"matchLabels": {"app": "a"}}, "namespaceSelector": {"matchLabels": {"a": "b"}}}
    # Helm applies this kind after the rules, and Kubernetes refuses it.
    refused = {"extraObjects": [{"apiVersion": "spire.spiffe.io/v1alpha1", "kind": "ClusterStaticEntry", "metadata": {"name": "never"}, "spec": {}}]}

    def upgrade(rules: Json, flags: str = "", more: Json | None = None) -> None:
        values = {"server": {"enabled": False, "validateConfig": False}, "agent": AGENTS_ONLY["agent"] | NO_NODE, "identities": {"clusterSPIFFEIDs": rules}}
        agents.helm(without_pods("rules") | AGENTS_ONLY | values | (more or {}), flags)

    def classes() -> dict[str, str]:
        found = get("clusterspiffeids -l chancery/release-namespace=rules")["items"]
        return {each["metadata"]["name"].removeprefix("chancery-"): each["spec"].get("className", "") for each in found}

    upgrade({"kept": rule, "wide": {"spiffeIDTemplate": "spiffe://example.org/b", "allPods": True}})
    own = classes()["kept"]
    for consent, blank in [("allPods", {"podSelector": None}), ("allNamespaces", {"namespaceSelector": {"matchLabels": {"a": None}}})]:
        assert consent in failure(lambda blank=blank: upgrade({"kept": rule | blank}))
    # As a rule from before the chart had that field.
    upgrade({"wide": {"allPods": None}})

    for flags, after in [("--no-hooks", {"left": "removed-from-values"}), ("", {})]:
        failure(lambda: upgrade({"left": rule}, more=refused))
        assert classes()["left"] == own
        upgrade({}, flags)
        assert classes() == {"kept": own, "wide": own} | after

    for name in ("first", "second"):
        failure(lambda name=name: upgrade({name: rule}, more=refused))
    history = json.loads(run("helm", "history", "chancery", "-n", "rules", "-o", "json"))
    run("helm", "rollback", "chancery", str(next(each["revision"] for each in history if each["status"] == "deployed")), "-n", "rules")
    assert classes() == {"kept": own, "wide": own, "left": "removed-from-values"}
    upgrade({"wide": None})
    assert classes() == {"kept": own}
    run("helm", "uninstall", "chancery", "-n", "rules")
    kubectl("delete namespace rules --wait=false")
