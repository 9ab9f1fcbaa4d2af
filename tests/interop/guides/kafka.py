"""Runs docs/guides/agent/services.md#kafka with Kafka. Needs Java, Maven, jq, and programs in CHANCERY_BIN_DIR or from `make build`."""

import base64
import json
import os
import re
import time
from pathlib import Path

from cluster import start_cluster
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

SHOP = "spiffe://example.org/shop"
OTHER = "spiffe://example.org/other"
# Maven has the jars, but not these scripts of Kafka's distribution.
TOOLS = {
    "kafka-server-start.sh": "kafka.Kafka",
    "kafka-storage.sh": "kafka.tools.StorageTool",
    "kafka-configs.sh": "org.apache.kafka.tools.ConfigCommand",
    "kafka-acls.sh": "org.apache.kafka.tools.AclCommand",
    "kafka-console-producer.sh": "org.apache.kafka.tools.ConsoleProducer",
}
# Seconds. Only a test that fails waits this long.
LIMIT = 300
TOKEN_TTL = 40


def main() -> None:
    internal, controller, spiffe, mutual = free_ports(4)
    with workspace() as shell:
        folder, selector = shell.folder, f"unix:uid:{os.geteuid()}"
        replacements = {
            "kafka.example.org": "localhost",
            ":9092": f":{internal}",
            ":9093": f":{controller}",
            ":9094": f":{spiffe}",
            "/etc/kafka/": f"{folder}/",
            "/run/": f"{folder}/",
            "unix:user:kafka": f"{selector} -x509SVIDTTL 90",
            "unix:user:shop": f"{selector} -jwtSVIDTTL {TOKEN_TTL}",
        }
        page = Page("docs/guides/agent/services.md#kafka", replacements)
        shell = with_tools(start_cluster(shell, 'issuance.jwt_issuer = "https://oidc.example.org"', [OTHER]))
        shell.run(page.block("# On a node of the cluster"))
        broker = start_broker(page, shell, controller, mutual)
        assert page.block("Adding ACLs").strip() in shell.run(page.block("# As an administrator of Kafka"))

        print("-- a producer continues across renewals and a new JWT key", flush=True)
        properties, produce = page.block(f"# {folder}/shop.properties"), page.block("# A client")
        (folder / "shop.properties").write_text(properties)
        check_renewals(shell, produce, spiffe)

        print("-- other IDs and audiences are refused", flush=True)
        once = "exec <<<refused\n" + produce
        shell.fails(changed(once, SHOP, OTHER), page.block("TopicAuthorizationException").strip())
        broker.logs(f"Principal = User:{OTHER} is Denied")
        shell.fails(changed(once, "token=kafka", "token=vault"), "invalid_token")

        print("-- mutual TLS tells two workloads apart by their subjects", flush=True)
        shell.run(page.block("# For mutual TLS"))
        keystore = f"security.protocol=SSL\nssl.keystore.type=PEM\nssl.keystore.location={folder}/shop-svid/current/both.pem\n"
        (folder / "shop.properties").write_text(properties + keystore)
        once = changed(changed(once, f":{spiffe}", f":{mutual}"), "-signal", "-combinedFile both.pem -signal")
        shell.run(changed(once, "<<<refused", "<<<'mutual order'"))
        assert "mutual order" in records(shell)
        shell.fails(changed(once, SHOP, OTHER), "AuthorizationException")
        broker.logs(f"Principal = User:UID={OTHER},O=SPIRE,C=US is Denied")
        assert "refused" not in records(shell)
        page.finish()
    print("ok")


def with_tools(shell: Shell) -> Shell:
    jars, programs = script_output("kafka"), shell.folder / "bin"
    programs.mkdir()
    java = f"java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Xmx400m -Djava.io.tmpdir={shell.folder} -cp '{jars}/*'"
    for name, main_class in TOOLS.items():
        (programs / name).write_text(f'#!/bin/sh\nexec {java} $KAFKA_OPTS {main_class} "$@"\n')
        (programs / name).chmod(0o755)
    return shell.having(PATH=f"{programs}:{shell.env['PATH']}")


def start_broker(page: Page, shell: Shell, controller: int, mutual: int) -> Server:
    """Adds what a single broker needs, and a listener for mutual TLS."""
    folder = shell.folder
    config = changed(page.block(f"# {folder}/server.properties"), ",SPIFFE://", f",MUTUAL://localhost:{mutual},SPIFFE://")
    (folder / "server.properties").write_text(f"""{changed(config, ",SPIFFE:SASL_SSL", ",SPIFFE:SASL_SSL,MUTUAL:SSL")}
        process.roles=broker,controller
        node.id=1
        log.dirs={folder}/data
        controller.quorum.voters=1@localhost:{controller}
        controller.listener.names=CONTROLLER
        inter.broker.listener.name=INTERNAL
        super.users=User:ANONYMOUS
        initial.broker.registration.timeout.ms={LIMIT * 1000}
        broker.session.timeout.ms=60000
        listener.name.spiffe.sasl.oauthbearer.clock.skew.seconds=0
        listener.name.mutual.ssl.client.auth=required
        listener.name.mutual.ssl.keystore.type=PEM
        listener.name.mutual.ssl.keystore.location={folder}/mutual/keystore.pem
        listener.name.mutual.ssl.truststore.type=PEM
        listener.name.mutual.ssl.truststore.location={folder}/mutual/bundle.pem
    """)
    shell.run("""
        mkdir mutual
        chancery x509 mint -spiffeID spiffe://example.org/kafka -dns localhost -write mutual
        cat mutual/key.pem mutual/svid.pem > mutual/keystore.pem
        kafka-storage.sh format --cluster-id AAAAAAAAAAAAAAAAAAAAAg --config server.properties
    """)
    broker = shell.start("broker", page.block("# The broker"))
    broker.logs("Kafka Server started", LIMIT)
    return broker


def check_renewals(shell: Shell, produce: str, port: int) -> None:
    os.mkfifo(shell.folder / "lines")
    producer = shell.start("producer", "exec <lines\n" + produce)
    with (shell.folder / "lines").open("w", buffering=1) as lines:

        def send(line: str) -> None:
            def is_stored() -> None:
                assert line in records(shell), f"the broker has not stored {line!r}"

            print(line, file=lines)
            eventually(is_stored, LIMIT)

        send("first order")
        first_certificate = served_certificate(shell, port)
        key = shell.run("chancery localauthority jwt prepare -output json | jq -r .prepared_authority.authority_id")
        eventually(lambda: shell.run(f"grep -qF -- {key} kafka-svid/current/keys.json"))
        shell.run(f"chancery localauthority jwt activate -authorityID={key}")
        old_tokens_end = time.time() + TOKEN_TTL

        def first_credentials_have_expired() -> None:
            assert time.time() > old_tokens_end
            shell.having(FIRST=first_certificate).fails('openssl x509 -checkend 0 <<<"$FIRST"', "Certificate will expire")

        eventually(first_credentials_have_expired, LIMIT)
        assert served_certificate(shell, port) != first_certificate
        assert token_header(shell.folder / "shop-svid/current/token")["kid"] == key
        send("second order")
    assert producer.process.wait(LIMIT) == 0
    assert not re.search("Authentication|ERROR", producer.log.read_text()), producer.log.read_text()
    shell.run("exec <<<'third order'\n" + produce)
    assert "third order" in records(shell)


def served_certificate(shell: Shell, port: int) -> str:
    return shell.run(f"openssl s_client -connect localhost:{port} -CAfile bundle.pem -verify_return_error | openssl x509")


def token_header(path: Path) -> dict[str, str]:
    return json.loads(base64.urlsafe_b64decode(path.read_text().partition(".")[0] + "=="))


def records(shell: Shell) -> str:
    """The files of the topic, in which values are plain text."""
    return "".join(path.read_text("latin-1") for path in shell.folder.glob("data/orders-0/*.log"))


if __name__ == "__main__":
    main()
