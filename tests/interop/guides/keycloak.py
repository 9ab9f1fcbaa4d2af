"""Runs docs/guides/relying-parties.md#keycloak with Keycloak. Needs Java, Maven, curl, jq, and programs in CHANCERY_BIN_DIR or from `make build`."""

import base64
import html
import json
import re
import shutil
import time
import tomllib
from typing import Any
from urllib.parse import parse_qs, urlsplit

from cluster import start_cluster, start_department
from guide import (
    Page,
    Server,
    Shell,
    changed,
    eventually,
    free_ports,
    script_output,
    workspace,
)

WEB = "spiffe://example.org/web"
OTHER = "spiffe://example.org/other"
SUPERVISOR = "spiffe://example.org/supervisor"
PASSWORD = "test-password"
STARTED = time.monotonic()


def main() -> None:
    bundle_port, keycloak_port = free_ports(2)
    with workspace() as shell:
        certificate = f"{shell.folder}/web.pem"
        replacements = {
            "0.0.0.0:8443": f"127.0.0.1:{bundle_port}",
            "spiffe.example.org:8443": f"127.0.0.1:{bundle_port}",
            "keycloak.example.org": f"127.0.0.1:{keycloak_port}",
            "/etc/chancery/web": f"{shell.folder}/web",
            "/etc/chancery/keycloak-ca.pem": certificate,
            "/etc/keycloak/bundle-endpoint-ca.pem": certificate,
        }
        page = Page("docs/guides/relying-parties.md#keycloak", replacements)
        config = page.block("[federation.bundle_endpoint]") + page.block("[issuance]") + page.block("[[sign_in.people]]")
        shell = start_cluster(shell, config, [WEB, OTHER, SUPERVISOR])
        step("Keycloak starts")
        shell, keycloak = start_keycloak(shell, keycloak_port, page.block("kc.sh start"))
        step("a workload is a client")
        check_client(page, shell, keycloak)
        step("rotation of the JWT authority")
        check_rotation(page, shell)
        step("an agent acts for a user")
        check_user(page, shell)
        step("one login for three clusters")
        check_administrators(page, shell)
        page.finish()
    print("ok")


def start_keycloak(shell: Shell, port: int, command: str) -> tuple[Shell, Server]:
    """Also returns a shell in which `kcadm.sh` and `curl` trust its certificate."""
    folder = shell.folder
    shutil.copytree(script_output("keycloak"), folder / "keycloak")
    shell = shell.having(PATH=f"{folder}/keycloak/bin:{shell.env['PATH']}")
    server = shell.having(
        JAVA_OPTS_KC_HEAP="-Xms64m -Xmx512m",
        JAVA_OPTS_APPEND=f"-XX:TieredStopAtLevel=1 -Djava.io.tmpdir={folder}",
        KC_DB="dev-file",
        KC_CACHE="local",
        KC_HTTP_HOST="127.0.0.1",
        KC_HTTPS_PORT=str(port),
        KC_HTTPS_CERTIFICATE_FILE=f"{folder}/web.pem",
        KC_HTTPS_CERTIFICATE_KEY_FILE=f"{folder}/web.key",
        KC_BOOTSTRAP_ADMIN_USERNAME="admin",
        KC_BOOTSTRAP_ADMIN_PASSWORD=PASSWORD,
    ).start("keycloak", f"exec {command}")
    server.logs("Listening on", 600)
    shell = shell.having(KC_OPTS=f"-XX:TieredStopAtLevel=1 -Duser.home={folder}", KC_CLI_PASSWORD=PASSWORD, CURL_CA_BUNDLE=f"{folder}/web.pem")
    eventually(lambda: shell.run(f"curl -fsS https://127.0.0.1:{port}/realms/master"), 300)
    shell.run(f"""
        keytool -importcert -noprompt -file web.pem -keystore trusted.p12 -storepass {PASSWORD}
        kcadm.sh config truststore --trustpass {PASSWORD} "$PWD/trusted.p12"
    """)
    return shell, server


def check_client(page: Page, shell: Shell, keycloak: Server) -> None:
    shell.run(page.block("# As an administrator of Keycloak: the trust domain"))
    shell.run(page.block("# As an administrator of Keycloak: a workload"))
    request = page.block("# As the workload")
    assert client_of(shell.run(request)) == "web"
    shell.fails(changed(request, WEB, OTHER), "Invalid client or Invalid client credentials")
    keycloak.logs(f"client_not_found.*{OTHER}")
    shell.fails(changed(request, "-audience $realm", "-audience vault"), "Invalid token audience")
    shell.fails(changed(request, "-audience $realm", "-audience $realm,vault"), "Multiple audiences not allowed")


def check_rotation(page: Page, shell: Shell) -> None:
    request = page.block("# As the workload")
    # Variants of the request: one saves its JWT-SVID, and one sends a saved JWT-SVID.
    recording = changed(request, "    curl", "    tee svid | curl")
    repeating = changed(request, "client_assertion@-", "client_assertion@old-svid")
    shell.run(recording + "cp svid old-svid")
    old = part((shell.folder / "old-svid").read_text(), 0)["kid"]
    new = json.loads(shell.run("chancery localauthority jwt prepare -output json"))["prepared_authority"]["authority_id"]
    shell.run(f"chancery localauthority jwt activate -authorityID {new}")
    # The agent then replaces its cached JWT-SVIDs.
    shell.run(f"chancery localauthority jwt taint -authorityID {old}")

    def accepts_new_key() -> None:
        assert client_of(shell.run(recording)) == "web"
        assert part((shell.folder / "svid").read_text(), 0)["kid"] == new

    # Sooner than the refresh hint.
    eventually(accepts_new_key, 30)
    assert client_of(shell.run(repeating)) == "web"
    shell.run(f"chancery localauthority jwt revoke -force -authorityID {old}")
    eventually(lambda: shell.fails(repeating, "Invalid client or Invalid client credentials"), 30)


def check_user(page: Page, shell: Shell) -> None:
    shell.run(page.block("# As an administrator of Keycloak: the supervisor"))
    shell.run(page.block("# As an administrator of the cluster"))
    user = {"username": "alice", "enabled": True, "firstName": "Alice", "lastName": "Test", "email": "alice@example.org"}
    credentials = {"credentials": [{"type": "password", "value": PASSWORD}]}
    alice = shell.run(f"kcadm.sh create users -r shop --id -b '{json.dumps(user | credentials)}'")

    redirect = sign_in(shell, page.block("https://").strip(), "alice")
    assert redirect.startswith("https://supervisor.example.org/callback?"), redirect
    code = parse_qs(urlsplit(redirect).query)["code"][0]
    shell.having(code=code).run(page.block("# As the supervisor"))
    mint = page.block("# On a node")
    shell.run(mint)
    [file] = shell.folder.glob("agents/*/access_token")
    claims = part(file.read_text(), 1)
    agent = claims["client_id"]
    assert re.fullmatch(rf"spiffe://example.org/swarm/assistants/report-42/user-\w+/{file.parent.name}", agent), claims
    assert (claims["sub"], claims["act"]) == (alice, {"sub": agent}), claims
    assert (claims["aud"], claims["scope"]) == ("https://tools.example.org", "read"), claims
    assert claims["exp"] <= part((shell.folder / "user-token").read_text(), 1)["exp"], claims

    # The client `web` has no audience mapper.
    (shell.folder / "web-token").write_text(json.loads(shell.run(page.block("# As the workload")))["access_token"])
    shell.fails(changed(mint, "user-token", "web-token"), "the `aud` claim does not contain")
    shell.run(f"chancery swarm revoke assistants -user {alice}")
    shell.fails(mint, "is revoked")
    shell.run("chancery swarm update assistants -userAudience account")
    shell.fails(changed(mint, "user-token", "web-token"), "belongs to a program")


def check_administrators(page: Page, shell: Shell) -> None:
    shell.run(page.block("# As an administrator of Keycloak: the command line"))
    user = {"username": "carol", "enabled": True, "firstName": "Carol", "lastName": "Test", "email": "carol@example.org"}
    more = {"groups": ["platform"], "credentials": [{"type": "password", "value": PASSWORD}]}
    shell.run(f"kcadm.sh create groups -r shop -s name=platform; kcadm.sh create users -r shop -b '{json.dumps(user | more)}'")
    for cluster in [shell, *(start_department(shell, name, page.block("[[sign_in.people]]")) for name in "ab")]:
        cluster.run("chancery role bind responder -group platform -all")

    server = tomllib.loads((shell.folder / "node.toml").read_text())["api"]["address"]
    laptop = shell.having(XDG_CONFIG_HOME=f"{shell.folder}/laptop", SPIRE_SERVER_PRIVATE_SOCKET="", BROWSER="true")
    laptop.run(f"chancery context add prod -server {server} -trustBundle bundle.pem -providerCAFile web.pem -use")

    def login(name: str, command: str, last_context: str) -> None:
        """Visits Keycloak once."""
        running = laptop.start(name, f"{command}\nexec tail -f /dev/null")
        running.logs("code_challenge_method=S256")
        [address] = re.findall(r"https://\S+", (shell.folder / f"{name}.log").read_text())
        laptop.run(f"curl -fsS '{sign_in(laptop, address, 'carol')}'")
        running.logs(f"Signed in to {last_context} as user:corp:carol")

    login("login-parent", "chancery login", "prod")
    eventually(lambda: laptop.run("chancery context add-departments; test $(chancery context list | grep -c prod) = 3"))
    login("login-all", page.block("chancery login -allContexts"), "prod.b")
    assert laptop.run("chancery signin end -allContexts -subject user:carol").count("Ended 1 sign-in.") == 3
    laptop.fails("chancery cluster status -allContexts", "failed in these contexts: prod, prod.a, prod.b")


def sign_in(shell: Shell, address: str, user: str) -> str:
    """Fills in Keycloak's form as a browser does. Returns the redirect, without following it."""
    form = shell.run(f"curl -fsS --cookie-jar cookies '{address}'")
    action = html.unescape(re.findall(r'<form [^>]*action="([^"]+)"', form)[0])
    answer = f"-d username={user} -d password={PASSWORD}"
    redirect = shell.run(f"curl -fsS --cookie cookies {answer} -o /dev/null -w '%{{redirect_url}}' '{action}'")
    assert "code=" in redirect, f"{user} could not sign in: {redirect!r}"
    return redirect


def client_of(response: str) -> str:
    return str(part(json.loads(response)["access_token"], 1)["azp"])


def part(token: str, index: int) -> Any:
    """The header (0) or the claims (1) of a JWT."""
    return json.loads(base64.urlsafe_b64decode(token.split(".")[index] + "=="))


def step(name: str) -> None:
    print(f"-- {name} ({time.monotonic() - STARTED:.0f} s)", flush=True)


if __name__ == "__main__":
    main()
