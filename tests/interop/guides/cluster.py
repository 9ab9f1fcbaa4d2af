"""One node and one agent, with a configuration that the test chooses."""

import os

from guide import Shell, eventually, free_ports


def start_cluster(shell: Shell, config: str, workloads: list[str], agent_config: str = "") -> Shell:
    """Returns a shell that reaches both, and has the SPIFFE IDs in `workloads`.

    Writes `web.pem` and `web.key`, a certificate for 127.0.0.1 that `config` and other servers can use.
    """
    folder = shell.folder
    api, peer = free_ports(2)
    shell = shell.having(SPIRE_SERVER_PRIVATE_SOCKET=f"{folder}/admin.sock", SPIFFE_ENDPOINT_SOCKET=f"unix://{folder}/public/api.sock")
    shell.run("""
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN=127.0.0.1 \
            -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE -keyout web.key -out web.pem
    """)
    (folder / "node.toml").write_text(f"""
        trust_domain = "example.org"
        data_dir = "{folder}/node"
        api = {{ address = "127.0.0.1:{api}", admin_socket = "{folder}/admin.sock" }}
        peer.address = "127.0.0.1:{peer}"
        keys.backend = "memory"
        {config}
    """)
    shell.run("chancery cluster init -config node.toml")
    shell.start("node", "exec chancery server run -config node.toml").logs("app: started")
    eventually(lambda: shell.run("chancery bundle show > bundle.pem; test -s bundle.pem"))

    shell.run("umask 077; chancery token generate -spiffeID spiffe://example.org/host | sed -n 's/^Token: //p' > join-token")
    for workload in workloads:
        shell.run(f"chancery entry create -parentID spiffe://example.org/host -spiffeID {workload} -selector unix:uid:{os.geteuid()}")
    (folder / "agent.toml").write_text(f"""
        trust_domain = "example.org"
        servers = ["127.0.0.1:{api}"]
        trust_bundle_path = "{folder}/bundle.pem"
        join_token_file = "{folder}/join-token"
        data_dir = "{folder}/agent"
        socket_path = "{folder}/public/api.sock"
        {agent_config}
    """)
    shell.start("agent", "exec chancery-agent run -config agent.toml")
    fetch = "\n".join(f"chancery-agent api fetch jwt -spiffeID {workload} -audience test" for workload in workloads)
    eventually(lambda: shell.run(fetch))
    return shell


def start_department(parent: Shell, name: str, config: str) -> Shell:
    """Enrols a department of one node. Returns a shell that reaches that node."""
    home = parent.folder / f"department-{name}"
    api, peer = free_ports(2)
    parent.run(f"chancery department create {name}; chancery department enrol {name} -sharedTrustDomain -nodes 1 -write {home}.json")
    home.with_suffix(".toml").write_text(f"""
        trust_domain = "example.org"
        data_dir = "{home}"
        api = {{ address = "127.0.0.1:{api}", admin_socket = "{home}.sock" }}
        peer.address = "127.0.0.1:{peer}"
        keys.backend = "memory"
        upstream.enrolment_file = "{home}.json"
        {config}
    """)
    shell = parent.having(SPIRE_SERVER_PRIVATE_SOCKET=f"{home}.sock")
    shell.run(f"chancery cluster init -config {home}.toml")
    shell.start(home.name, f"exec chancery server run -config {home}.toml").logs("server SVID issued")
    return shell
