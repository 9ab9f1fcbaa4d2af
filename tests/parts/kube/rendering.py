"""Steps that check what the chart renders. They start no pod."""

import json
import re
import tomllib
from pathlib import Path

from cluster import CHART, DIR, Json, failure, run

DIGEST = "sha256:" + "ab" * 32
DEPARTMENT = {"department": {"existingSecret": "enrolment", "prefix": "/shop"}}
AGENTS_ONLY: Json = {"clusterName": "edge", "server": {"enabled": False}, "agent": {"servers": ["a.test:443", "[fd00::1]:8081"]}}


def render(values: Json) -> str:
    return run("helm", *f"template chancery {CHART} -n default --skip-tests -f -".split(), stdin=json.dumps({"trustDomain": "example.org"} | values))


def objects(values: Json) -> dict[str, Json]:
    """The objects as the API server would store them, by KIND/NAME. It refuses unknown fields."""
    words = ["kubectl", "create", "--dry-run=server", "--validate=strict", "-o", "jsonpath-as-json={}", "-f", "-"]
    lists = run(*words, stdin=render(values)).replace("]\n[", ",")
    return {f"{found['kind']}/{found['metadata']['name']}": found for found in json.loads(lists)}


def settings(workload: Json, file: str = "chancery.toml") -> Json:
    return tomllib.loads(workload["spec"]["template"]["metadata"]["annotations"][file])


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
        "lower-case": {"identities": {"clusterSPIFFEIDs": {"myApp": {"spiffeIDTemplate": "spiffe://example.org/a"}}}},
        "replicas": {"server": {"replicas": 2}},
        "digests": {"image": {"digests": {"server": "abc"}}},
        "oidc.issuer is required": {"oidc": {"enabled": True}},
        "needs a certificate": {"oidc": {"enabled": True, "issuer": "https://a.test"}},
        "admin.ingress.host is required": {"admin": {"enabled": True, "ingress": {"enabled": True}}},
        "needs federation.enabled": {"federation": {"ingress": {"enabled": True}}},
        "needs agent.adminSocketDir": {"agent": {"authorizedDelegates": ["spiffe://example.org/a"]}},
        "must not overlap /run/chancery-state": {"agent": {"socketDir": "/run/"}},
        "must be outside agent.socketDir": {"agent": {"socketDir": "/run/a/", "adminSocketDir": "/run/a/admin"}},
        "needs an agent.namespace": {"agent": {"createNamespace": True}},
        "externalAddress": {"externalAddress": "https://a.test"},
        "needs department.prefix": {"department": {"existingSecret": "enrolment"}},
        "root CA of their own": {"department": {"prefix": "/shop"}},
        "set server.enabled=false": AGENTS_ONLY | {"server": {}},
        "needs agent.servers": AGENTS_ONLY | {"agent": {}},
        "needs a clusterName": AGENTS_ONLY | {"clusterName": "default"},
        "--set-file": AGENTS_ONLY | {"agent": AGENTS_ONLY["agent"] | {"trustBundle": "bundle.pem"}},
        "admin.enabled needs server.enabled": AGENTS_ONLY | {"admin": {"enabled": True}},
    }
    rules: dict[str, Json] = {
        "podSelector has no field app": {"podSelector": {"app": "db"}},
        "has no field podSelecter": {"podSelecter": {}},
        "ttl must have the type string": {"ttl": 60},
        "app has no value": {"podSelector": {"matchLabels": {"app": None}}},
        "but must match": {"ttl": "1d"},
        "needs operator": {"podSelector": {"matchExpressions": [{"key": "a"}]}},
    }
    for expected, rule in rules.items():
        cases[expected] = {"identities": {"clusterSPIFFEIDs": {"db": rule | {"spiffeIDTemplate": "spiffe://example.org/db"}}}}
    for expected, values in cases.items():
        assert expected in failure(lambda values=values: render(values)), expected


def same_rendering() -> None:
    values = {"gitOps": True, "csiDriver": {"enabled": True}, "commonLabels": {"b": "1", "a": "2"}, "admin": {"enabled": True}}
    assert len({render(values) for _ in range(3)}) == 1
    assert render({}) != render({})


def production_settings() -> None:
    production = {"production": True}
    for values, lifetime in [
        ({}, None),
        (production, "8760h"),
        (production | DEPARTMENT, "168h"),
        (production | {"department": {"existingSecret": "enrolment", "isolated": True}}, "8760h"),
        (production | {"server": {"config": {"issuance": {"ca_ttl": "72h"}}}}, "72h"),
    ]:
        config = settings(objects(values)["StatefulSet/chancery-server"])
        assert config.get("issuance", {}).get("ca_ttl") == lifetime, values
        assert config["agents"].get("return_within") == (lifetime and "720h"), values


def without_servers() -> None:
    found = objects(AGENTS_ONLY | {"gitOps": True, "agent": AGENTS_ONLY["agent"] | {"trustBundle": "-----BEGIN CERTIFICATE-----"}})
    assert not [name for name in found if re.match("StatefulSet|Service/|PodDisruptionBudget|.*create-secret", name)]
    assert "data" not in found["ConfigMap/chancery-bundle"], "an upgrade would overwrite the published bundle"
    assert settings(found["DaemonSet/chancery-agent"], "agent.toml")["servers"] == AGENTS_ONLY["agent"]["servers"]


def external_address() -> None:
    balancer = {"type": "LoadBalancer", "externalTrafficPolicy": "Local", "loadBalancerClass": "a.test/b", "loadBalancerSourceRanges": ["192.0.2.0/24"]}
    service = {"server": {"service": balancer | {"port": 443, "nodePort": 30999}}}
    named = service | {"externalAddress": "a.test:443"}
    some = {"from": [{"ipBlock": {"cidr": "192.0.2.0/24"}}]}
    for values, address, is_open in [
        (service, None, False),
        (named, "a.test:443", True),
        (named | {"networkPolicy": {"extraIngress": [some]}}, "a.test:443", False),
        (service | {"admin": some | {"enabled": True, "ingress": {"enabled": True, "host": "b.test"}}}, "b.test:443", False),
    ]:
        found = objects(values)
        assert settings(found["StatefulSet/chancery-server"])["api"].get("external_address") == address
        assert any("from" not in rule for rule in found["NetworkPolicy/chancery-server"]["spec"]["ingress"]) == is_open, values
        spec = found["Service/chancery-server"]["spec"]
        assert spec | balancer == spec and [spec["ports"][0][key] for key in ("port", "targetPort", "nodePort")] == [443, 8081, 30999]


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
    assert [table["name"] for table in config["kubernetes"]["bundle_config_maps"]] == ["default/chancery-bundle", "kube-public/default.chancery-bundle", *(m["name"] for m in maps)]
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
