"""Steps that check what the chart renders. They start no pod."""

import json
import re
import tomllib
from pathlib import Path

from cluster import CHART, DIR, Json, failure, run

DIGEST = "sha256:" + "ab" * 32


def render(values: Json) -> str:
    return run("helm", *f"template chancery {CHART} -n default --skip-tests -f -".split(), stdin=json.dumps({"trustDomain": "example.org"} | values))


def objects(values: Json) -> dict[str, Json]:
    """The objects as the API server would store them, by KIND/NAME. It refuses unknown fields."""
    words = ["kubectl", "create", "--dry-run=server", "--validate=strict", "-o", "jsonpath-as-json={}", "-f", "-"]
    lists = run(*words, stdin=render(values)).replace("]\n[", ",")
    return {f"{found['kind']}/{found['metadata']['name']}": found for found in json.loads(lists)}


def chart() -> None:
    monitoring = "trustDomain=example.org,monitoring.prometheusOperator=true,monitoring.grafanaDashboard=true"
    run("helm", "lint", "--strict", CHART, "--set", monitoring)
    assert render({"monitoring": {"prometheusOperator": True}}).count("kind: PodMonitor") == 2
    panels = json.loads(Path(CHART, "files/dashboard.json").read_text())["panels"]
    queries = [{"record": f"panel{panel['id']}", "expr": panel["targets"][0]["expr"].replace("$__rate_interval", "1m")} for panel in panels]
    (DIR / "panels.yaml").write_text(json.dumps({"groups": [{"name": "panels", "rules": queries}]}))
    run("promtool", "check", "rules", f"{CHART}/files/alerts.yaml", DIR / "panels.yaml")


def refused_values() -> None:
    cases: dict[str, Json] = {
        "trustDomain is required": {"trustDomain": ""},
        "replicas": {"server": {"replicas": 2}},
        "digests": {"image": {"digests": {"server": "abc"}}},
        "oidc.issuer is required": {"oidc": {"enabled": True}},
        "needs a certificate": {"oidc": {"enabled": True, "issuer": "https://a.test"}},
        "admin.ingress.host is required": {"admin": {"enabled": True, "ingress": {"enabled": True}}},
        "needs federation.enabled": {"federation": {"ingress": {"enabled": True}}},
        "needs agent.adminSocketDir": {"agent": {"authorizedDelegates": ["spiffe://example.org/a"]}},
        "must be outside agent.socketDir": {"agent": {"socketDir": "/run/a/", "adminSocketDir": "/run/a/admin"}},
        "needs an agent.namespace": {"agent": {"createNamespace": True}},
    }
    for expected, values in cases.items():
        assert expected in failure(lambda values=values: render(values)), expected


def same_rendering() -> None:
    values = {"gitOps": True, "csiDriver": {"enabled": True}, "commonLabels": {"b": "1", "a": "2"}, "admin": {"enabled": True}}
    assert len({render(values) for _ in range(3)}) == 1
    assert render({}) != render({})


def extra_lists() -> None:
    cluster = {"name": "second", "service_account_allow_list": ["a:b"], "kube_config_file": "/second"}
    registrar = {"name": "second", "kube_config_file": "/second", "ignore_namespaces": ["^a$"]}
    maps = [{"name": "default/roots"}, {"name": "default/theirs", "create": False}, {"name": "far/roots", "kube_config_file": "/second"}]
    values = {"server": {"extraClusters": [cluster], "extraRegistrars": [registrar], "extraBundleConfigMaps": maps}}
    found = objects(values)
    text = found["StatefulSet/chancery-server"]["spec"]["template"]["metadata"]["annotations"]["chancery.toml"]
    config = tomllib.loads(text)
    for tables in (config["node_attestors"]["k8s_psat"]["clusters"], config["kubernetes"]["registrars"]):
        assert [table["name"] for table in tables] == ["default", "second"]
    assert [table["name"] for table in config["kubernetes"]["bundle_config_maps"]] == ["default/chancery-bundle", *(m["name"] for m in maps)]
    assert {"ConfigMap/roots", "Role/default:chancery-server:theirs"} <= found.keys() and "ConfigMap/theirs" not in found
    (DIR / "extra.toml").write_text(text)
    run("env", "POD_NAME=chancery-server-0", "chancery", "k8s", "validate", "-config", DIR / "extra.toml")
    assert "WARNING" not in render(values)

    replaced = {"node_attestors": {"k8s_psat": {"clusters": [cluster]}}, "kubernetes": {"registrars": [], "bundle_config_maps": maps[:1]}}
    rendered = render({"server": {"config": replaced}})
    assert re.findall(r"WARNING: .* use server\.(\w+)", rendered) == ["extraClusters", "extraRegistrars", "extraBundleConfigMaps"]
    assert "default:chancery-agent" not in rendered.partition("chancery.toml: |")[2]


def usual_values() -> None:
    pod = {
        "podLabels": {"tier": "pod"},
        "podAnnotations": {"note": "pod"},
        "updateStrategy": {"type": "OnDelete"},
        "initContainers": [{"name": "first", "image": "a"}],
        "extraContainers": [{"name": "sidecar", "image": "a"}],
        "extraVolumes": [{"name": "extra", "emptyDir": {}}],
        "extraVolumeMounts": [{"name": "extra", "mountPath": "/extra"}],
    }
    spread = {"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"}
    ingress = {"enabled": True, "className": "edge", "host": "a.test"}
    extra = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "plain"}, "data": {"a": "{{ .Kept }}"}}
    found = objects(
        {
            "fullnameOverride": "ca",
            "nameOverride": "identity",
            "commonLabels": {"team": "security"},
            "commonAnnotations": {"owner": "security"},
            "openshift": True,
            "image": {"digests": {"server": DIGEST, "agent": DIGEST}},
            "server": pod | {"topologySpreadConstraints": [spread], "serviceAccount": {"name": "mine", "annotations": {"role": "a"}}},
            "agent": pod | {"serviceAccount": {"create": False, "name": "default"}},
            "oidc": {"enabled": True, "issuer": "https://oidc.test/path", "tlsSecret": "oidc", "ingress": {"enabled": True}},
            "federation": {"enabled": True, "ingress": ingress},
            "admin": {"enabled": True, "ingress": ingress, "service": {"type": "LoadBalancer", "annotations": {"internal": "true"}}},
            "extraObjects": [extra, "{apiVersion: v1, kind: ConfigMap, metadata: {name: {{ .Release.Name }}-template}}"],
        }
    )
    assert found.pop("ConfigMap/plain")["data"] == extra["data"] and found.pop("ConfigMap/chancery-template")
    for name, each in found.items():
        metadata = each["metadata"]
        assert "chancery" not in name and metadata["labels"]["app.kubernetes.io/name"] == "identity", name
        assert metadata["labels"]["team"] == metadata["annotations"]["owner"] == "security", name
    for name, account in {"StatefulSet/ca-server": "mine", "DaemonSet/ca-agent": "default"}.items():
        template = found[name]["spec"]["template"]
        spec, main = template["spec"], template["spec"]["containers"][0]
        assert found[name]["spec"]["updateStrategy"] == pod["updateStrategy"] and spec["serviceAccountName"] == account
        assert template["metadata"]["labels"]["tier"] == template["metadata"]["annotations"]["note"] == "pod"
        assert [spec[key][-1]["name"] for key in ("initContainers", "containers", "volumes")] == ["first", "sidecar", "extra"]
        assert main["image"].endswith(f"@{DIGEST}") and main["volumeMounts"][-1]["name"] == "extra"
    servers = found["StatefulSet/ca-server"]["spec"]
    assert servers["template"]["spec"]["topologySpreadConstraints"] == [spread | {"labelSelector": servers["selector"]}]
    assert not {"runAsUser", "runAsGroup", "fsGroup"} & servers["template"]["spec"]["securityContext"].keys()
    assert found["ServiceAccount/mine"]["metadata"]["annotations"]["role"] == "a" and "ServiceAccount/default" not in found
    assert found["Ingress/ca-oidc"]["spec"]["tls"] == [{"hosts": ["oidc.test"], "secretName": "oidc"}]
    for name, is_passed_through in {"oidc": False, "federation": True, "admin": True}.items():
        assert ("ssl-passthrough" in str(found[f"Ingress/ca-{name}"]["metadata"]["annotations"])) == is_passed_through
