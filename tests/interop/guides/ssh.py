"""Runs docs/guides/relying-parties.md#ssh with OpenBao and OpenSSH. Needs root, and programs in CHANCERY_BIN_DIR or from `make build`."""

import os
import re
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

DEPLOYER = "spiffe://example.org/deployer"
OTHER = "spiffe://example.org/other"
DENIED = "Permission denied (publickey)"


def main() -> None:
    assert os.geteuid() == 0, "this test needs root"
    oidc_port, bao_port, ssh_port = free_ports(3)
    issuer = f"https://127.0.0.1:{oidc_port}"
    destination = f"-F ssh_config -p {ssh_port} deploy@127.0.0.1"
    page = Page("docs/guides/relying-parties.md#ssh", {"https://oidc.example.org": issuer, "deploy@host.example.org": destination})
    with workspace() as shell:
        config = f"""
            issuance.jwt_issuer = "{issuer}"
            oidc.address = "127.0.0.1:{oidc_port}"
            oidc.serving_cert_file = {{ cert_file_path = "{shell.folder}/web.pem", key_file_path = "{shell.folder}/web.key" }}
        """
        workload = start_openbao(start_cluster(shell, config, [DEPLOYER, OTHER]), bao_port)
        administrator = workload.having(BAO_TOKEN="root")
        administrator.run(page.block("# As an administrator of OpenBao: accept"))
        administrator.run(page.block("# As an administrator of OpenBao: sign"))
        sshd = start_sshd(shell, ssh_port, page.block("# As root on the SSH server"))

        sign, login = page.block("# As the workload: get"), page.block("# As the workload: log in")
        assert workload.run(sign + login) == "deploy"
        sshd.logs(".*".join(re.escape(part) for part in page.block("Accepted publickey").strip().split("…")))
        page.finish()

        def signing_with(parameters: str) -> str:
            return changed(sign, "ssh/sign/deploy", f"ssh/sign/deploy {parameters}")

        workload.fails(changed(sign, DEPLOYER, OTHER), "invalid subject (sub) claim")
        workload.fails(signing_with("valid_principals=backup"), "backup is not a valid value for valid_principals")
        workload.fails(signing_with("ttl=1h"), "ttl is larger than maximum allowed")
        workload.fails(signing_with(f"key_id={OTHER}"), "setting key_id is not allowed by role")
        (shell.folder / "forwarding.json").write_text('{"extensions": {"permit-port-forwarding": ""}}')
        workload.fails(signing_with("@forwarding.json"), "not on allowed list")

        workload.fails(sign + changed(login, "deploy@", "backup@"), DENIED)
        sshd.logs("Certificate invalid: name is not a listed principal")

        holder = workload.having(key=workload.run(signing_with("ttl=1s") + 'echo "$key"'))
        eventually(lambda: holder.fails(login, DENIED))
        sshd.logs("Certificate invalid: expired")
    print("ok")


def start_openbao(shell: Shell, port: int) -> Shell:
    """Returns a shell that reaches it, without a token."""
    folder = Path(script_output("wheel-program", "bao")).parent
    shell = shell.having(PATH=f"{folder}:{shell.env['PATH']}", BAO_ADDR=f"http://127.0.0.1:{port}")
    server = f"exec bao server -dev -dev-listen-address=127.0.0.1:{port} -dev-root-token-id=root -dev-no-store-token"
    shell.having(SSL_CERT_FILE=f"{shell.folder}/web.pem").start("openbao", server).logs("Root Token: root")
    return shell


def start_sshd(shell: Shell, port: int, setup: str) -> Server:
    """Runs `setup` and then the server in a mount namespace with its own /etc and /run. Writes the client's `ssh_config`."""
    files, etc = Path(script_output("sshd")), shell.folder / "etc"
    (etc / "ssh/sshd_config.d").mkdir(parents=True)
    accounts = {"root": 0, "sshd": 64000, "deploy": 64001, "backup": 64002}
    (etc / "passwd").write_text("".join(f"{name}:*:{uid}:{uid}::/:/bin/sh\n" for name, uid in accounts.items()))
    # From OpenSSH 9.8 on, the server has several programs.
    helpers = "".join(f"Sshd{path.name[5:].title()}Path {path}\n" for path in files.glob("usr/lib/openssh/sshd-*"))
    (etc / "ssh/sshd_config").write_text(f"""
        Include /etc/ssh/sshd_config.d/*.conf
        ListenAddress 127.0.0.1:{port}
        HostKey /etc/ssh/host_key
        AuthorizedKeysFile none
        PasswordAuthentication no
        KbdInteractiveAuthentication no
        {helpers}
    """)
    shell.run(f"""
        chmod 0755 etc && chmod 0644 etc/passwd
        ssh-keygen -q -t ed25519 -N '' -f etc/ssh/host_key
        echo "[127.0.0.1]:{port} $(cat etc/ssh/host_key.pub)" > known_hosts
        echo "UserKnownHostsFile $PWD/known_hosts" > ssh_config
    """)
    mounts = 'mount --bind etc /etc && mount -t tmpfs -o mode=0755 none /run && mkdir -m 0755 /run/sshd && exec "$@"'
    host = shell.having(
        ["unshare", "--mount", "--propagation", "private", "sh", "-c", mounts, "-"],
        PATH=f"{files}/usr/sbin:{shell.env['PATH']}",
        LD_LIBRARY_PATH=":".join(str(folder) for folder in files.glob("**/lib/*-linux-*")),
    )
    host.run(setup)
    server = host.start("sshd", f"exec {files}/usr/sbin/sshd -D -e")
    server.logs("Server listening")
    return server


if __name__ == "__main__":
    main()
