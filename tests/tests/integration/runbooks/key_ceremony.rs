//! The key ceremony, a failed HSM and an offline CA, with three servers that share a SoftHSM token.

use chancery_tests::cluster::softhsm_module;
use chancery_tests::documents::signing;

use super::*;

const SECTIONS: [&str; 3] = [
    "docs/guides/keys.md#key-ceremony",
    "docs/runbooks/hsm.md",
    "docs/guides/company-pki.md#an-offline-ca",
];
/// Matches all of them.
const ANY: &str = "";

/// The steps, by the start of their commands.
const PINS: &str = "umask 077\nopenssl";
const TOKEN: &str = "umask 077\ncat";
const AUTHORITIES: &str = "export SPIRE_SERVER";
const BACKUP: &str = "chancery backup save";
const HSM_FROM_BACKUP: &str = "chancery hsm check";
const KEYS_LOST: &str = "chancery hsm keys\nNEW=";

/// Configuration, request, the CA's two alternatives, and the result.
const OFFLINE: [&str; 5] = [
    "[upstream]",
    "chancery localauthority x509 request",
    "openssl ca",
    "vault write",
    "chancery localauthority x509 certify",
];

struct Ceremony {
    pages: Pages,
    servers: Servers,
}

impl Ceremony {
    fn prepare() -> anyhow::Result<Self> {
        let servers = Servers::install(3)?;
        create_secrets(&servers)?;
        let ceremony = Self {
            pages: Pages::read(&SECTIONS.map(str::to_owned))?,
            servers,
        };
        let tokens = ceremony.tokens();
        std::fs::create_dir(&tokens)?;
        let softhsm = format!(
            "directories.tokendir = {}\nobjectstore.backend = file\nlog.level = ERROR\n",
            tokens.display()
        );
        let keys = format!(
            "[keys]\nbackend = \"pkcs11\"\n\n[keys.pkcs11]\nmodule = \"{}\"\ntoken_label = \"chancery\"\n\
             pin_file = \"/etc/chancery/pin\"\n",
            softhsm_module()?.display()
        );
        for server in ceremony.servers.all() {
            std::fs::write(server.path("/etc/softhsm/softhsm2.conf"), &softhsm)?;
            server.configure(&ceremony.servers.peers(3), &keys)?;
        }
        Ok(ceremony)
    }

    /// The token's files. All servers share them, as they would share an HSM.
    fn tokens(&self) -> std::path::PathBuf {
        self.servers.server(1).dir().with_file_name("tokens")
    }

    /// Runs the commands of a section on the first server; returns their output.
    fn run(&mut self, start: &str) -> anyhow::Result<String> {
        let block = self.pages.block(ANY, start)?;
        let done = self.servers.server(1).run(&block)?;
        self.share_token()?;
        Ok(done)
    }

    /// Access to an HSM does not depend on the user, but SoftHSM creates files that only root can
    /// read if root runs a command.
    fn share_token(&self) -> anyhow::Result<()> {
        let tokens = self.tokens();
        let share = format!("chown -R {} {}", user(), tokens.display());
        self.servers.server(1).run(&share)?;
        Ok(())
    }

    /// Sections 1 and 2, and the user PIN on the other servers.
    fn create_token(&mut self) -> anyhow::Result<()> {
        let describe = "cp /etc/chancery/chancery.toml /root/token.toml";
        self.servers.server(1).run(describe)?;
        self.run(PINS)?;
        let made = self.run(TOKEN)?;
        ensure!(
            made.contains("initialised") && made.contains("none made"),
            "{made}"
        );
        let first = self.servers.server(1);
        let left = first.run("find /root/ -name '*pin*'")?;
        ensure!(left.is_empty(), "a PIN was left on disk: {left}");
        for other in self.servers.all().skip(1) {
            first.copy("/etc/chancery/pin", &other, "/etc/chancery/pin")?;
            other.run("chown chancery /etc/chancery/pin")?;
        }
        Ok(())
    }

    fn on_all(&self, command: &str) -> anyhow::Result<()> {
        for server in self.servers.all() {
            server.run(command)?;
        }
        Ok(())
    }

    /// Checks that every server signs, and that the bundle of the first verifies it.
    async fn signs_everywhere(&self) -> anyhow::Result<()> {
        let first = self.servers.server(1).socket();
        for server in self.servers.all() {
            let signed = eventually("signatures", LIMIT, || async {
                signing(&server.socket(), &first, 1).await
            });
            signed.await.with_context(|| server.log())?;
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_ceremony_commands_succeed_in_order() -> anyhow::Result<()> {
    let mut ceremony = Ceremony::prepare()?;
    ceremony.create_token()?;
    ceremony.on_all("systemctl start chancery")?;
    ceremony.signs_everywhere().await?;
    let witnessed = ceremony.run(AUTHORITIES)?;
    for wanted in [
        "active X.509 authority",
        "active JWT authority",
        "Fingerprint=",
    ] {
        ensure!(witnessed.contains(wanted), "no {wanted}: {witnessed}");
    }
    ceremony.run(BACKUP)?;
    let keys = ceremony
        .servers
        .server(1)
        .path("/var/backups/chancery-keys.json");
    let keys = std::fs::read_to_string(keys)?;
    ensure!(keys.contains("\"owner\":\"authority\""), "{keys}");

    // The vendor's tool copies the keys to a new HSM.
    let (tokens, copy) = (ceremony.tokens(), ceremony.tokens().with_extension("copy"));
    let (old, new) = (tokens.display(), copy.display());
    ceremony.on_all("systemctl stop chancery")?;
    let first = ceremony.servers.server(1);
    first.run(&format!("cp -a {old} {new}; rm -r {old}; mv {new} {old}"))?;
    ceremony.on_all("systemctl start chancery")?;
    ceremony.signs_everywhere().await?;
    let found = ceremony.run(HSM_FROM_BACKUP)?;
    ensure!(!found.contains("Missing"), "{found}");

    // The keys are lost: a new token, and no authority until one is created.
    ceremony.on_all("systemctl stop chancery")?;
    first.run(&format!("rm -r {old}/*"))?;
    ceremony.create_token()?;
    ceremony.on_all("systemctl start chancery")?;
    let renew = ceremony.pages.block(ANY, KEYS_LOST)?;
    let lost = eventually("authorities in the new token", LIMIT, || async {
        first.run(&renew).map(Some)
    })
    .await?;
    ensure!(lost.matches("Missing").count() == 2, "{lost}");
    ceremony.share_token()?;
    ceremony.signs_everywhere().await?;

    // An interrupted attempt leaves the key that it had prepared.
    first.run("chancery hsm keys -sweep -yes")?;
    // A revoked key can be deleted from the token.
    let mut rotation = Pages::read(&["docs/runbooks/rotate-an-authority.md".to_owned()])?;
    let replaced = first.run(&rotation.block(ANY, "OLD=")?)?;
    ceremony.share_token()?;
    ensure!(replaced.contains("Tainted X.509 authority"), "{replaced}");
    let swept = first.run(
        "chancery localauthority x509 show
        chancery localauthority x509 revoke -authorityID \"$OLD\" -force
        chancery hsm keys -sweep -dryRun
        chancery hsm keys -sweep -yes",
    )?;
    ceremony.share_token()?;
    for wanted in ["left, until", "Would destroy 1 key", "Destroyed"] {
        ensure!(swept.contains(wanted), "no {wanted}: {swept}");
    }
    ceremony.signs_everywhere().await?;
    // The next test and tests/parts/vault run these.
    for start in OFFLINE {
        ceremony.pages.block(ANY, start)?;
    }
    ceremony.pages.finish()
}

const OFFLINE_CA: &str = r"
openssl req -x509 -newkey rsa:2048 -nodes -days 3650 -subj /CN=Company -keyout root.key -out root.pem
touch index
printf '%s\n' [ca] default_ca=ca certificate=root.pem private_key=root.key database=index new_certs_dir=. rand_serial=yes \
    default_md=sha256 policy=names [names] commonName=supplied > ca.cnf";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offline_ca_request_survives_killed_leader_restore_and_sweep() -> anyhow::Result<()> {
    let mut ceremony = Ceremony::prepare()?;
    ceremony.create_token()?;
    let [config, request, sign, _, certify] = OFFLINE.map(|start| ceremony.pages.block(ANY, start));
    let first = ceremony.servers.server(1);
    let until = async |script: &str| {
        eventually(script, LIMIT, || async { first.run(script).map(Some) }).await
    };
    first.run(OFFLINE_CA)?;
    for server in ceremony.servers.all() {
        first.copy("/root/root.pem", &server, "/etc/chancery/roots.pem")?;
    }
    ceremony.on_all(&format!(
        "chmod 644 /etc/chancery/roots.pem; echo '{}' >> /etc/chancery/chancery.toml",
        config?
    ))?;
    ceremony.on_all(
        "export SPIRE_SERVER_PRIVATE_SOCKET=/run/chancery/api.sock; systemctl start chancery",
    )?;
    members(&first, 3, 0).await?;
    until(&request?).await?;
    until("(chancery cluster status || true) | grep certificate_overdue").await?;

    for server in ceremony.servers.all() {
        let status: Value = serde_json::from_slice(
            &server
                .output("chancery cluster status -output json")?
                .stdout,
        )?;
        if status["leader"] == status["node_id"] {
            let leader = chancery_tests::workload::listener(&server.socket()).await?;
            rustix::process::kill_process(leader, rustix::process::Signal::KILL)?;
            server.run("systemctl restart chancery")?;
            break;
        }
    }
    let is_same = "chancery localauthority x509 request | cmp - next.csr";
    until(is_same).await?;

    first.run("chancery backup save -file /var/backups/waiting")?;
    ceremony.on_all("systemctl stop chancery; rm -r /var/lib/chancery/*")?;
    first.run(
        "chancery backup restore -config /etc/chancery/chancery.toml -file /var/backups/waiting -acceptIncompleteLog",
    )?;
    ceremony.on_all("systemctl start chancery")?;
    members(&first, 3, 0).await?;
    until("chancery hsm adopt -yes; chancery hsm keys -sweep -yes").await?;
    first.run(is_same)?;

    first.run(&sign?)?;
    first.run(&certify?)?;
    let verify = "chancery bundle show | cmp - /etc/chancery/roots.pem
        chancery x509 mint -spiffeID spiffe://example.org/web -write .
        openssl verify -purpose sslclient -CAfile /etc/chancery/roots.pem -untrusted svid.pem svid.pem";
    for server in ceremony.servers.all() {
        eventually("an SVID below the root", LIMIT, || async {
            server.run(verify).map(Some)
        })
        .await?;
    }
    Ok(())
}
