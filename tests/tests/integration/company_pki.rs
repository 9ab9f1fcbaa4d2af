//! Clusters below the restricted CAs of a company.

mod verifiers;

use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use chancery_api::spire::api::server::svid::v1::NewDownstreamX509caRequest;
use chancery_api::spire::api::server::svid::v1::svid_client::SvidClient;
use chancery_tests::agent::{Agent, key_and_csr};
use chancery_tests::cluster::{Cluster, LIMIT, Options, bin_dir, eventually, text};
use chancery_tests::host::Host;

/// `ca NAME ISSUER OPTIONS` creates a CA; `sign OPTIONS` certifies the cluster's request.
const FUNCTIONS: &str = r#"
usage='-addext keyUsage=critical,keyCertSign,cRLSign'
ca() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 900 -keyout $1.key -out $1.pem \
    -subj "/CN=The $1" $usage ${2:+-CA $2.pem -CAkey $2.key} "${@:3}"; }
sign() { chancery localauthority x509 request | openssl req -x509 -in - -CA ${BY:-root}.pem -CAkey ${BY:-root}.key $usage \
    -days ${DAYS:-400} "$@" | cat - ${BY:-root}.pem | chancery localauthority x509 certify -chain -; }
verify() { for purpose in sslclient sslserver; do openssl verify -auth_level 1 -purpose $purpose -CAfile ${2:-root.pem} -untrusted $1 $1; done; }
"#;

fn shell(dir: &Path, script: &str) -> anyhow::Result<String> {
    let output = Command::new("bash")
        .args(["-eo", "pipefail", "-c", &format!("{FUNCTIONS}{script}")])
        .env(
            "PATH",
            format!("{}:{}", bin_dir()?.display(), std::env::var("PATH")?),
        )
        .current_dir(dir)
        .output()?;
    ensure!(output.status.success(), "{}", text(&output));
    Ok(text(&output))
}

/// A folder with CAs, and a cluster of one node with SoftHSM.
struct Company {
    dir: tempfile::TempDir,
    cluster: Cluster,
}

const MANUAL: &str =
    "\n[upstream]\nauthority = 'manual'\nmanual.bundle_file_path = 'DIR/root.pem'\n";

impl Company {
    fn start(script: &str, extra: &str) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        shell(dir.path(), script)?;
        let extra = &extra.replace("DIR", &dir.path().to_string_lossy());
        let cluster = Cluster::start(&Options {
            nodes: 1,
            keys: "softhsm",
            extra,
            ..Options::default()
        })?;
        Ok(Self { dir, cluster })
    }

    fn run(&self, script: &str) -> anyhow::Result<String> {
        let socket = self.cluster.nodes()[0].admin_socket.display();
        shell(
            self.dir.path(),
            &format!("export SPIRE_SERVER_PRIVATE_SOCKET={socket}; {script}"),
        )
    }

    async fn prints(&self, script: &str, wanted: &str) -> anyhow::Result<()> {
        eventually(wanted, LIMIT, || async {
            let said = self.run(script)?;
            ensure!(said.contains(wanted), "{said}");
            Ok(Some(()))
        })
        .await
    }

    async fn status_has(&self, wanted: &str) -> anyhow::Result<()> {
        self.prints("chancery cluster status || true", wanted).await
    }

    fn refuses(&self, script: &str, reason: &str) -> anyhow::Result<()> {
        let result = self.run(script);
        ensure!(
            result
                .as_ref()
                .is_err_and(|e| e.to_string().contains(reason)),
            "{script}: {result:?}"
        );
        Ok(())
    }

    /// Registers a downstream server, and requests its first CA certificate.
    async fn request_downstream_ca(&self) -> anyhow::Result<()> {
        let (cluster, node) = (&self.cluster, &self.cluster.nodes()[0]);
        let (trust, token) = (cluster.trust_of(node)?, cluster.token(node).await?);
        let agent = Agent::attest(&node.api, &trust, &token, None).await?;
        let mut entry = cluster.entry(agent.path(), "/below");
        entry.downstream = true;
        cluster.create(node, vec![entry]).await?;
        let svid = agent.round(&node.api).await?.remove(0);
        let channel = Agent { svid, ..agent }.connect(&node.api).await?;
        let request = NewDownstreamX509caRequest {
            csr: key_and_csr()?.1,
            preferred_ttl: 0,
        };
        SvidClient::new(channel)
            .new_downstream_x509ca(request)
            .await?;
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certify_refuses_what_does_not_fit_and_keeps_a_spare() -> anyhow::Result<()> {
    let mut company = Company::start("ca root; ca stranger", MANUAL)?;
    company
        .prints("chancery localauthority x509 request", "REQUEST")
        .await?;
    company.run("chancery localauthority x509 request > first.csr; chancery localauthority x509 request -cancel")?;
    company
        .prints(
            "chancery localauthority x509 request > second.csr; cmp -s first.csr second.csr || echo another request",
            "another request",
        )
        .await?;
    company.refuses("BY=stranger sign", "bundle_file_path")?;
    company.refuses("sign -sha1", "SHA-1")?;
    company.refuses(
        "sign -addext extendedKeyUsage=serverAuth",
        "without clientAuth",
    )?;
    company.refuses(
        "sign -addext 'nameConstraints=permitted;URI:other.org'",
        "spiffe://example.org",
    )?;
    company.refuses(
        "chancery localauthority x509 certify -chain root.pem",
        "waiting key",
    )?;
    company.run("sign -addext basicConstraints=critical,CA:TRUE,pathlen:0 -addext 'nameConstraints=critical,permitted;DNS:example.org'")?;
    company.status_has("All is well").await?;
    company.status_has("further levels of CAs: 0").await?;
    company.run("chancery bundle show | cmp - root.pem")?;

    company.refuses("chancery issuance mode intermediate", "path length")?;
    company.refuses(
        "chancery department create shop; chancery department enrol shop -sharedTrustDomain",
        "path length",
    )?;
    company.refuses("chancery localauthority x509 prepare", "offline")?;
    company.refuses(
        "chancery x509 mint -spiffeID spiffe://example.org/a -dns localhost",
        "name constraints",
    )?;

    let host = Host::start(&company.cluster).await?;
    let create = format!(
        "chancery entry create -parentID spiffe://example.org{} -spiffeID spiffe://example.org/a -selector unix:uid:$UID",
        host.parent()
    );
    ensure!(
        company
            .run(&format!("{create} -dns localhost -dns a.example.org"))?
            .contains("leave that name out")
    );
    let fetch = format!(
        "chancery-agent api fetch x509 -socketPath {} -write .",
        host.socket().display()
    );
    company
        .prints(
            &format!("{fetch}; verify svid.0.pem; openssl x509 -in svid.0.pem -text"),
            "DNS:a.example.org",
        )
        .await?;
    company.status_has("dns_name_not_permitted").await?;
    company.run(&create.replace("example.org/a ", "example.org/b "))?;
    company
        .prints(
            &format!("{fetch}; verify svid.0.pem; verify svid.1.pem"),
            "svid.1.pem: OK",
        )
        .await?;

    let spare = company.run("DAYS=800 sign -addext 'nameConstraints=permitted;URI:org'")?;
    ensure!(
        spare.contains("It is a spare until") && spare.contains("refused by OpenSSL, Java"),
        "{spare}"
    );
    company.status_has("chain_incompatible").await?;
    // Without this file, the next node gets keys in memory.
    std::fs::remove_file(company.cluster.dir().join("module"))?;
    let joined = company.cluster.add(&[]);
    ensure!(
        format!("{joined:?}").contains("a node without the HSM"),
        "{joined:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certify_in_running_cluster_keeps_every_svid_valid() -> anyhow::Result<()> {
    let mut company = Company::start("ca root", "\n[issuance]\nca_ttl = '60s'\n")?;
    let host = Host::start(&company.cluster).await?;
    let node = company.cluster.nodes()[0].clone();
    let entry = host.entry(
        &company.cluster,
        "/web",
        rustix::process::geteuid().as_raw(),
    );
    company.cluster.create(&node, vec![entry]).await?;
    company.run("chancery localauthority x509 request > first.csr")?;
    company.run(&format!(
        "echo \"{}\" >> {}",
        MANUAL.replace("DIR", "$PWD"),
        node.config.display()
    ))?;
    company.cluster.restart(&node.id, &[])?;
    company.status_has("certificate_wanted").await?;
    // Its own roots continue to rotate.
    company
        .prints("chancery bundle show | grep -c BEGIN", "3")
        .await?;
    let fetch = format!(
        "chancery-agent api fetch x509 -timeout 20s -socketPath {} -write .",
        host.socket().display()
    );
    company.prints(&fetch, "/web").await?;
    company.run("chancery localauthority x509 request | cmp - first.csr; sign")?;
    // A peer has the bundle of the previous fetch.
    company.run(&format!(
        "until (verify svid.0.pem); do [ $SECONDS -lt 120 ]; cp bundle.0.pem peer.pem; {fetch}; verify svid.0.pem peer.pem; sleep 0.5; done"
    ))?;
    company.status_has("All is well").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upstream_ca_for_servers_only_refuses_prepare_but_renews() -> anyhow::Result<()> {
    let pack = "openssl crl2pkcs7 -nocrl -certfile root.pem -certfile issuing.pem -outform der -out chain.p7b";
    let company = Company::start(
        &format!(
            "ca root '' -addext basicConstraints=critical,CA:TRUE,pathlen:2; ca issuing root; \
             {pack}; openssl x509 -in root.pem -outform der -out root.cer"
        ),
        "\n[issuance]\nca_ttl = '60s'\n[upstream]\nauthority = 'disk'\n\
         disk = { cert_file_path = 'DIR/chain.p7b', key_file_path = 'DIR/issuing.key', bundle_file_path = 'DIR/root.cer' }\n",
    )?;
    // The issuing CA and the authority use up the root's path length.
    let refused = company.request_downstream_ca().await;
    ensure!(
        format!("{refused:?}").contains("path length constraint 2"),
        "{refused:?}"
    );
    company.run(
        "ca issuing root -addext extendedKeyUsage=serverAuth; cat root.pem issuing.pem > chain.p7b",
    )?;
    company.refuses("chancery localauthority x509 prepare", "without clientAuth")?;
    company.status_has("chain_unusable").await
}

/// A root in the folder of OpenSSL's default configuration. `$MASK` chooses its string types.
const DEFAULT_CA: &str = r"
mkdir -p demoCA/private demoCA/newcerts; : > demoCA/index.txt
ca root '' -subj '/DC=com/C=DE/ST=Berlin/O=Bank A\/S/CN=Root' -addext basicConstraints=critical,CA:TRUE -addext subjectKeyIdentifier=hash \
    -config <(printf '%s\n' [req] distinguished_name=dn string_mask=${MASK:-utf8only} [dn])
cp root.pem demoCA/cacert.pem; cp root.key demoCA/private/cakey.pem
";

/// Writes `new.pem` in the forms that CAs return, and reads each as a chain and as a trust bundle.
const FORMS: &str = r#"
openssl x509 -in new.pem -outform der -out form.der; base64 form.der > form.base64
openssl crl2pkcs7 -nocrl -certfile new.pem | sed 's/PKCS7-/PKCS #7 SIGNED DATA-/' > form.p7b
grep -v ^- form.p7b > form.est
printf '{"Certificate": "%s"}' "$(sed -z 's/\n/\\n/g' new.pem)" > form.json
for form in form.*; do
    chancery localauthority x509 certify -chain $form
    chancery bundle set -id spiffe://$form -path $form
    chancery bundle list -id spiffe://$form | cmp - new.pem
done"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_with_subject_passes_default_policy_of_openssl() -> anyhow::Result<()> {
    let company = Company::start(DEFAULT_CA, MANUAL)?;
    let request = "chancery localauthority x509 request";
    let extensions = format!("{request} | openssl req -noout -text | xargs");
    for wanted in ["critical CA:TRUE", "critical Certificate Sign, CRL Sign"] {
        company.prints(&extensions, wanted).await?;
    }
    let named = format!(r"{request} -subject '/DC=com/C=DE/ST=Berlin/O=Bank A\/S'");
    company.refuses(&format!("{named}/CN=Root"), "the root's own")?;
    company.refuses(&format!("{request} -subject O=Bank"), "invalid subject")?;
    let sign = format!(
        "{named} > next.csr; openssl ca -batch -notext -rand_serial -in next.csr -out new.pem \
         -extfile <(printf '%s\n' basicConstraints=critical,CA:TRUE keyUsage=critical,keyCertSign,cRLSign)"
    );
    company.run(&sign)?;
    company.run(FORMS)?;
    let mint = "chancery x509 mint -spiffeID spiffe://example.org/a -write .; verify svid.pem";
    company.prints(mint, "svid.pem: OK").await?;
    // OpenSSL signs a subject only once, so the next key needs another common name.
    company.run(&sign)?;
    // Go and Windows write PrintableString.
    company.run(&format!("MASK=default{DEFAULT_CA}{sign}"))?;
    Ok(())
}
