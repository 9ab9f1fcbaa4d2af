"""Runs Envoy with the settings that docs/guides/kubernetes/istio.md gives a sidecar that uses the agent's socket.

Istio itself does not run here; tests/parts/istio runs it, with the guide's other blocks.

Needs curl, and programs in CHANCERY_BIN_DIR or from `make build`.
"""

import json
import os
import re
from typing import Any

from cluster import start_cluster
from guide import Page, Shell, eventually, free_ports, script_output, workspace

Json = dict[str, Any]
# What Istio makes of `namespaces: [prod]` and `serviceAccounts: [prod/web]`, in pilot/pkg/security/authz/model/generator.go.
LOOSE_POLICIES = {
    "namespaces": {"safe_regex": {"regex": ".*/ns/prod/.*"}},
    "serviceAccounts": {"safe_regex": {"regex": "spiffe://.+/ns/prod/(.+/|)sa/web(/.+)?"}},
}
PARTNER = "spiffe://partner.test"


def main() -> None:
    page = Page("docs/guides/kubernetes/istio.md", {})
    for check in (check_own_trust_domain, check_federation):
        with workspace() as shell:
            check(page, shell)
    print("ok")


def check_own_trust_domain(page: Page, shell: Shell) -> None:
    sidecar = Sidecar(page, start_cluster(shell, "", []), "-x509SVIDTTL 10")
    shell = sidecar.shell
    shell.run("chancery department create pay")
    refusal = shell.run("exec 2>&1\n! " + page.block("chancery entry create"))
    assert page.block("/pay/ns/prod/sa/web would").strip() in refusal, refusal
    (shell.folder / "set.yaml").write_text("set: pay\nentries: [{name: a, spiffe_id: /pay/ns/test/sa/a, parent_id: /pay/host, selectors: ['unix:uid:1']}]")
    assert "policies for the namespace test" in shell.run("! chancery apply set.yaml -yes 2>&1")

    for path, allowed in {
        "/ns/prod/sa/shop": {"principals", "namespaces"},
        "/ns/test/sa/shop": set(),
        "/pay/sa/web": set(),
        "/pay/ns/prod/sa/web": {"namespaces", "serviceAccounts"},
    }.items():
        shell.run(f"mkdir -p client; chancery x509 mint -spiffeID spiffe://example.org{path} -write client")
        assert sidecar.policies_that_allow_client() == allowed, path

    first = sidecar.serial()

    def is_renewed() -> None:
        assert sidecar.serial() != first, "the sidecar still has its first SVID"

    eventually(is_renewed)
    sidecar.call_outbound()


def check_federation(page: Page, shell: Shell) -> None:
    settings = "".join(f"sds.{key} = {value}\n" for key, value in re.findall(r"(default_\w+): (.*)", page.block("agent:")))
    shell = start_cluster(shell, "", [], agent_config=settings)
    shell.run(f"""
        new() {{ openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 "$@"; }}
        mkdir client
        new -subj /O=partner -addext subjectAltName=URI:{PARTNER} -addext keyUsage=critical,keyCertSign -keyout partner.key -out partner.pem
        new -subj /O=client -addext subjectAltName=URI:{PARTNER}/ns/prod/sa/shop -addext keyUsage=critical,digitalSignature \
            -addext basicConstraints=CA:FALSE -CA partner.pem -CAkey partner.key -keyout client/key.pem -out client/svid.pem
        chancery bundle set -id {PARTNER} -path partner.pem
    """)
    assert Sidecar(page, shell, f"-federatesWith {PARTNER}").policies_that_allow_client() == {"namespaces"}


class Sidecar:
    """The proxy of the pod `web` in the namespace `prod`. It has one inbound port for each policy, and an outbound port that leads to itself."""

    def __init__(self, page: Page, shell: Shell, entry_flags: str) -> None:
        values = page.block("# istiod-socket.yaml")
        trust_domain = value(values, "trustDomain")
        self.id = value(page.block("# socket.yaml"), "spiffeIDTemplate")
        for field, text in {"TrustDomain": trust_domain, "PodMeta.Namespace": "prod", "PodSpec.ServiceAccountName": "web"}.items():
            self.id = self.id.replace(f"{{{{ .{field} }}}}", text)
        principal = value(page.block("# policies.yaml"), "principals").split(",")[0]
        policies = LOOSE_POLICIES | {"principals": {"exact": f"spiffe://{principal}"}}
        self.shell, (self.outbound, *ports) = shell, free_ports(len(policies) + 1)
        self.ports = dict(zip(policies, ports, strict=True))

        peers = [{"prefix": f"spiffe://{trust_domain}/"}, {"prefix": f"{PARTNER}/"}]
        [socket_name] = set(re.findall(r"WORKLOAD_IDENTITY_SOCKET_FILE, value: ([\w.]+)", values))
        socket = {"pipe": {"path": f"{shell.folder}/public/{socket_name}"}}
        proxy = typed("filters.network.tcp_proxy.v3.TcpProxy", stat_prefix="outbound", cluster="web")
        config = {
            # A sidecar's metadata has the annotations of its pod, which can be large.
            "node": {
                "id": "sidecar~127.0.0.1~web.prod~prod.svc.cluster.local",
                "cluster": "web.prod",
                "metadata": {"ANNOTATIONS": {"a": "x" * 200_000}, "PROXY_CONFIG": {"concurrency": 2}},
            },
            "static_resources": {
                "listeners": [
                    *(inbound(self.ports[name], policy, peers) for name, policy in policies.items()),
                    {"address": address(self.outbound), "filter_chains": [{"filters": [proxy]}]},
                ],
                "clusters": [
                    cluster("sds-grpc", socket, http2_protocol_options={}),
                    cluster("web", address(self.ports["namespaces"]), transport_socket=tls("Upstream", [{"exact": self.id}])),
                ],
            },
        }
        (shell.folder / "envoy.json").write_text(json.dumps(config))
        shell.run(f"chancery entry create -parentID spiffe://example.org/host -spiffeID {self.id} -selector unix:uid:{os.geteuid()} {entry_flags}")
        eventually(lambda: shell.run("chancery-agent api fetch x509"))
        shell.start("envoy", f"exec {script_output('wheel-program', 'envoy')} -c envoy.json --concurrency 1 --disable-hot-restart")
        eventually(self.call_outbound)

    def call_outbound(self) -> None:
        self.shell.run(f"curl -fsS -m 10 http://127.0.0.1:{self.outbound}/")

    def policies_that_allow_client(self) -> set[str]:
        """For the SVID in the folder `client`. curl cannot check the server's SPIFFE ID; `call_outbound` does."""
        call = "curl -sSk -m 10 -o /dev/null -w '%{http_code}' --cert client/svid.pem --key client/key.pem"
        statuses = {name: self.shell.run(f"{call} https://127.0.0.1:{port}/") for name, port in self.ports.items()}
        assert set(statuses.values()) <= {"200", "403"}, statuses
        return {name for name, status in statuses.items() if status == "200"}

    def serial(self) -> str:
        connect = f"openssl s_client -connect 127.0.0.1:{self.ports['principals']} -cert client/svid.pem -key client/key.pem"
        return self.shell.run(f"{connect} | openssl x509 -noout -serial")


def value(yaml: str, key: str) -> str:
    """The only value of a key, without quotes and brackets."""
    [found] = re.findall(rf"^ *{key}: (.+)$", yaml, re.MULTILINE)
    return found.strip('"[]')


def inbound(port: int, principal: Json, peers: list[Json]) -> Json:
    policy = {"permissions": [{"any": True}], "principals": [{"authenticated": {"principal_name": principal}}]}
    http = typed(
        "filters.network.http_connection_manager.v3.HttpConnectionManager",
        stat_prefix="inbound",
        http_filters=[typed("filters.http.rbac.v3.RBAC", rules={"policies": {"web": policy}}), typed("filters.http.router.v3.Router")],
        route_config={"virtual_hosts": [{"name": "all", "domains": ["*"], "routes": [{"match": {"prefix": "/"}, "direct_response": {"status": 200}}]}]},
    )
    chain = {"transport_socket": tls("Downstream", peers, require_client_certificate=True), "filters": [http]}
    return {"address": address(port), "filter_chains": [chain]}


def tls(side: str, peers: list[Json], **fields: Any) -> Json:
    validation = {"validation_context_sds_secret_config": secret("ROOTCA"), "default_validation_context": {"match_subject_alt_names": peers}}
    common = {"tls_certificate_sds_secret_configs": [secret("default")], "combined_validation_context": validation}
    return typed(f"transport_sockets.tls.v3.{side}TlsContext", common_tls_context=common, **fields)


def secret(name: str) -> Json:
    source = {"api_type": "GRPC", "set_node_on_first_message_only": True, "grpc_services": [{"envoy_grpc": {"cluster_name": "sds-grpc"}}]}
    return {"name": name, "sds_config": {"initial_fetch_timeout": "0s", "resource_api_version": "V3", "api_config_source": source}}


def cluster(name: str, endpoint: Json, **fields: Any) -> Json:
    return {"name": name, "load_assignment": {"cluster_name": name, "endpoints": [{"lb_endpoints": [{"endpoint": {"address": endpoint}}]}]}, **fields}


def address(port: int) -> Json:
    return {"socket_address": {"address": "127.0.0.1", "port_value": port}}


def typed(kind: str, **fields: Any) -> Json:
    return {"name": kind, "typed_config": {"@type": f"type.googleapis.com/envoy.extensions.{kind}", **fields}}


if __name__ == "__main__":
    main()
