"""Tokens of a real kube-apiserver and of Keycloak get SVIDs that PostgreSQL and OpenBao accept. `tests/parts/platforms` starts it."""

import json
from pathlib import Path

from cluster import start_cluster
from guide import Page, Shell, eventually, free_ports, workspace
from keycloak import start_keycloak, step


def main() -> None:
    oidc, keycloak, kubernetes, postgres, bao = free_ports(5)
    url = f"https://127.0.0.1:{oidc}"
    with workspace() as shell:
        folder = shell.folder
        page = Page("docs/guides/platforms.md", {"https://oidc.example.org": url, "id.example.org": f"127.0.0.1:{keycloak}"})
        config = f"""
            issuance.jwt_issuer = "{url}"
            oidc.address = "127.0.0.1:{oidc}"
            oidc.serving_cert_file = {{ cert_file_path = "{folder}/web.pem", key_file_path = "{folder}/web.key" }}
        """
        shell = start_cluster(shell, config, [])
        step("the platforms start")
        pod_token = start_kubernetes(shell, kubernetes, url)
        shell, _ = start_keycloak(shell, keycloak, f"kc.sh start --hostname https://127.0.0.1:{keycloak}")
        client_token = create_client(shell, keycloak, url)
        with (folder / "node.toml").open("a") as file:
            file.write(page.block('[[platforms]]\nname = "keycloak"') + f'ca_file = "{folder}/web.pem"\n')
            file.write(f"""
                [[platforms]]
                name = "kubernetes"
                preset = "kubernetes"
                issuer = "https://kubernetes.default.svc"
                keys_file = "{folder}/kubernetes-keys.json"
            """)
        shell.run("chancery config reload")
        step("PostgreSQL and OpenBao start")
        start_postgres(shell, postgres)
        shell = start_openbao(shell, bao, url)

        for name, token, selectors in [
            ("kubernetes", pod_token, "-selector token:namespace:default -selector token:service_account:builder"),
            ("keycloak", client_token, "-selector token:client:builder"),
        ]:
            step(f"a token of {name}")
            job = f'chancery-agent exec -platform {name} -url {url} -caFile web.pem -jwtFile jwt=vault -tokenCommand "$TOKEN" -- sh -c "$JOB"'
            shell = shell.having(TOKEN=token)
            shell.having(JOB="true").fails(job, "no entry matches")
            spiffe_id = f"spiffe://example.org/{name}"
            shell.run(f"chancery entry create -parentID spiffe://example.org/spire/platform/{name} -spiffeID {spiffe_id} -dns {name} {selectors}")
            shell.run(f"bao write auth/jwt/role/{name} role_type=jwt bound_audiences=vault user_claim=sub bound_subject={spiffe_id}")
            login = f"BAO_TOKEN= bao write -format=json auth/jwt/login role={name} jwt=@$SVID_JWT"
            assert json.loads(shell.having(JOB=login).run(job))["auth"]["metadata"]["role"] == name
            query = f'psql -At -c "SELECT current_user" "host=127.0.0.1 port={postgres} dbname=postgres sslcert=$SVID_CERT sslkey=$SVID_KEY user=%s"'
            assert shell.having(JOB=query % name).run(job) == name
            shell.having(JOB=query % "postgres").fails(job, "certificate authentication failed")

        step("a token of the other platform, and curl")
        shell.having(JOB="true", TOKEN=pod_token).fails(job, "not signed by a trusted key")
        shell.run(f"{pod_token} > token.jwt")
        response = shell.run(page.block("openssl req").replace("platforms/github", "platforms/kubernetes"))
        (folder / "svid.pem").write_text(json.loads(response)["x509_svid"])
        trace = shell.run("chancery audit trace svid.pem")
        assert "system:serviceaccount:default:builder" in trace and "build-1" in trace, trace
    print("ok")


def start_kubernetes(shell: Shell, port: int, url: str) -> str:
    """Returns a command that prints the token of a pod."""
    client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    shell.run("openssl genrsa -out accounts.key 2048; echo admin,admin,1,system:masters > users.csv")
    shell.start(
        "etcd",
        f"exec etcd --listen-client-urls {client} --advertise-client-urls {client} --listen-peer-urls {peer} "
        f"--initial-advertise-peer-urls {peer} --initial-cluster default={peer}",
    )
    shell.start(
        "kube-apiserver",
        f"exec kube-apiserver --etcd-servers={client} --bind-address=127.0.0.1 --secure-port={port} --advertise-address=127.0.0.1 "
        "--endpoint-reconciler-type=none --tls-cert-file=web.pem --tls-private-key-file=web.key --token-auth-file=users.csv "
        "--authorization-mode=RBAC --service-cluster-ip-range=10.96.0.0/24 --service-account-issuer=https://kubernetes.default.svc "
        "--service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key",
    )
    kubectl = f"kubectl --server https://127.0.0.1:{port} --certificate-authority web.pem --token admin"
    eventually(lambda: shell.run(f"{kubectl} create serviceaccount builder"), 300)
    shell.run(f"""{kubectl} run build-1 --image none --overrides '{{"spec": {{"serviceAccountName": "builder"}}}}'""")
    shell.run(f"{kubectl} get --raw /openid/v1/jwks > kubernetes-keys.json")
    return f"{kubectl} create token builder --audience {url}/platforms/kubernetes --bound-object-kind Pod --bound-object-name build-1"


def create_client(shell: Shell, port: int, url: str) -> str:
    """Returns a command that prints the token of a client of Keycloak."""
    audience = {"included.custom.audience": f"{url}/platforms/keycloak", "access.token.claim": "true"}
    mapper = {"name": "chancery", "protocol": "openid-connect", "protocolMapper": "oidc-audience-mapper", "config": audience}
    client = {"clientId": "builder", "secret": "test-secret", "serviceAccountsEnabled": True, "protocolMappers": [mapper]}
    shell.run(f"""
        kcadm.sh config credentials --server https://127.0.0.1:{port} --realm master --user admin
        kcadm.sh create realms -b '{json.dumps({"realm": "ci", "enabled": True, "clients": [client]})}'
    """)
    endpoint = f"https://127.0.0.1:{port}/realms/ci/protocol/openid-connect/token"
    return f"curl -fsS -u builder:test-secret -d grant_type=client_credentials {endpoint} | jq -r .access_token"


def start_postgres(shell: Shell, port: int) -> None:
    """A role for each platform logs in with a certificate of the trust domain that has its name."""
    programs = max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent
    as_postgres = "setpriv --reuid postgres --regid postgres --clear-groups"
    shell.run(f"""
        chmod 711 .; install -d -o postgres postgres
        {as_postgres} {programs}/initdb --no-sync "$PWD/postgres"
        printf 'CREATE ROLE %s LOGIN\\n' kubernetes keycloak | {as_postgres} {programs}/postgres --single -D "$PWD/postgres" postgres
        install -o postgres -m 600 web.pem web.key bundle.pem postgres
        echo 'hostssl all all 127.0.0.1/32 cert' > postgres/pg_hba.conf
    """)
    tls = "-c ssl=on -c ssl_cert_file=web.pem -c ssl_key_file=web.key -c ssl_ca_file=bundle.pem"
    server = shell.start("postgres", f"""exec {as_postgres} {programs}/postgres -D "$PWD/postgres" -h 127.0.0.1 -p {port} -k '' {tls}""")
    server.logs("ready to accept connections")
    # Its processes leave the group, so they must be asked to end.
    shell.servers.callback(shell.run, f'{as_postgres} {programs}/pg_ctl stop -m immediate -D "$PWD/postgres"')


def start_openbao(shell: Shell, port: int, url: str) -> Shell:
    """Returns a shell of its administrator."""
    shell.start("openbao", f"exec bao server -dev -dev-listen-address=127.0.0.1:{port} -dev-root-token-id=root -dev-no-store-token")
    shell = shell.having(BAO_ADDR=f"http://127.0.0.1:{port}", BAO_TOKEN="root")
    eventually(lambda: shell.run("bao auth enable jwt"))
    eventually(lambda: shell.run(f"bao write auth/jwt/config oidc_discovery_url={url} oidc_discovery_ca_pem=@web.pem"))
    return shell


if __name__ == "__main__":
    main()
