//! OpenBao's PKI secrets engine as upstream CA, with each auth method.

use std::os::unix::fs::PermissionsExt as _;

use anyhow::ensure;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_identity::pem;
use chancery_tests::cluster::{Cluster, Node, Options, Ports, eventually, text};
use chancery_tests::documents::signing;
use chancery_tests::nested::trusted;
use rcgen::{CertificateParams, KeyPair};

use super::{LIMIT, OpenBao};

/// A root, an issuing CA below it in `pki`, and a credential of each auth method.
const SETUP: &str = r#"
umask 077
bao secrets enable -path=top -max-lease-ttl=720h pki
bao write -field=certificate top/root/generate/internal common_name=First key_type=ec ttl=720h > first.pem
bao secrets enable -max-lease-ttl=720h pki
bao write -field=csr pki/intermediate/generate/internal common_name=Issuing key_type=ec > issuing.csr
bao write -field=certificate top/root/sign-intermediate csr=@issuing.csr format=pem_bundle ttl=360h > issuing.pem
{ echo; cat first.pem; } >> issuing.pem
bao write pki/intermediate/set-signed certificate=@issuing.pem
echo 'path "pki/root/sign-intermediate" { capabilities = ["update"] }' | bao policy write chancery -
bao auth enable approle
bao write auth/approle/role/chancery token_policies=chancery role_id=chancery
bao write -f -field=secret_id auth/approle/role/chancery/secret-id > secret-id
bao auth enable cert
bao write auth/cert/certs/chancery token_policies=chancery certificate=@client.pem
bao auth enable jwt
bao write auth/jwt/config jwt_validation_pubkeys=@jwt.pem
bao write auth/jwt/role/chancery role_type=jwt user_claim=sub bound_subject=pod token_policies=chancery
"#;

/// Writes a client certificate, and a token like that of a service account.
fn write_credentials(bao: &OpenBao<'_>) -> anyhow::Result<()> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let certificate = CertificateParams::new(["chancery".to_owned()])?.self_signed(&key)?;
    let parts = [
        r#"{"alg":"ES256"}"#,
        r#"{"sub":"pod","nbf":1,"exp":4102444800}"#,
    ];
    let input = parts.map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
    let signer = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, key.serialized_der())?;
    let signature = URL_SAFE_NO_PAD.encode(signer.sign(&SystemRandom::new(), input.as_bytes())?);
    for (name, content) in [
        ("client.pem", certificate.pem()),
        ("client.key", key.serialize_pem()),
        ("jwt.pem", key.public_key_pem()),
        ("jwt", format!("{input}.{signature}")),
    ] {
        let path = bao.folder.join(name);
        std::fs::write(&path, content)?;
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
    }
    Ok(())
}

fn start(bao: &OpenBao<'_>, auth: &str) -> anyhow::Result<Cluster> {
    start_nodes(bao, auth, (1, "memory"))
}

fn start_nodes(
    bao: &OpenBao<'_>,
    auth: &str,
    (nodes, keys): (usize, &str),
) -> anyhow::Result<Cluster> {
    let address = bao.address.replace("127.0.0.1", "localhost");
    let extra = format!(
        "[upstream]\nauthority = 'vault'\n[upstream.vault]\nvault_addr = 'https://{address}'\n\
         ca_cert_path = 'DIR/vault-ca.pem'\n{auth}\n"
    );
    Cluster::start(&Options {
        nodes,
        keys,
        extra: &extra.replace("DIR", &bao.folder.display().to_string()),
        ..Options::default()
    })
}

/// Waits until the cluster's SVIDs have `certificates` and lead to the root in a file.
async fn signs_under(
    cluster: &Cluster,
    bao: &OpenBao<'_>,
    file: &str,
    certificates: usize,
) -> anyhow::Result<()> {
    let root = pem::certificates(&std::fs::read(bao.folder.join(file))?)?.remove(0);
    let (socket, root) = (&cluster.nodes()[0].admin_socket, hex::encode(root.der));
    eventually("SVIDs under the root", LIMIT, || async {
        let signed = signing(socket, socket, certificates).await?;
        Ok(signed.filter(|[found, _]| *found == root).map(drop))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vault_upstream_signs_with_each_auth_method_and_follows_its_root() -> anyhow::Result<()> {
    let (dir, ports) = (tempfile::tempdir()?, Ports::reserve()?);
    let no_issuer = dir.path().join("none");
    let bao = OpenBao::new(
        dir.path(),
        format!("127.0.0.1:{}", ports.first()),
        &no_issuer,
    )?;
    let server = bao.start().await?;
    write_credentials(&bao)?;
    bao.administrator(SETUP)?;
    for auth in [
        "approle_auth = { approle_id = 'chancery', approle_secret_id_file = 'DIR/secret-id' }",
        "cert_auth = { client_cert_path = 'DIR/client.pem', client_key_path = 'DIR/client.key' }",
        "k8s_auth = { k8s_auth_mount_point = 'jwt', k8s_auth_role_name = 'chancery', token_path = 'DIR/jwt' }",
    ] {
        signs_under(&start(&bao, auth)?, &bao, "first.pem", 3).await?;
    }

    bao.administrator(
        "umask 077; bao token create -policy=chancery -period=1h -field=token > token",
    )?;
    let cluster = start(&bao, "token_auth.token_file = 'DIR/token'")?;
    let node = &cluster.nodes()[0];
    signs_under(&cluster, &bao, "first.pem", 3).await?;
    eventually("the renewal of the token", LIMIT, || async {
        let renewed = "[[ $(BAO_TOKEN=$(cat token) bao token lookup) = *last_renewal* ]]";
        bao.administrator(renewed).map(Some)
    })
    .await?;

    bao.administrator(
        "bao write -field=certificate pki/root/rotate/internal common_name=Second key_type=ec ttl=720h \
         issuer_name=second > second.pem; bao write pki/config/issuers default=second",
    )?;
    eventually("both roots", LIMIT, || async {
        Ok((trusted(node).await?.roots.len() == 2).then_some(()))
    })
    .await?;
    let id = cluster.authority(node, "x509", "prepare", "")?;
    cluster.authority(node, "x509", "activate", &id)?;
    signs_under(&cluster, &bao, "second.pem", 2).await?;

    bao.administrator("bao policy delete chancery")?;
    let refused = format!("{:?}", cluster.authority(node, "x509", "prepare", ""));
    ensure!(
        refused.contains("403 Forbidden") && refused.contains("permission denied"),
        "{refused}"
    );
    drop(server);
    signs_under(&cluster, &bao, "second.pem", 2).await?;
    let token = std::fs::read_to_string(dir.path().join("token"))?;
    ensure!(!std::fs::read_to_string(&node.log)?.contains(token.trim()));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vault_upstream_with_single_use_secret_id_logs_in_once() -> anyhow::Result<()> {
    const NEW_SECRET_ID: &str = "umask 077; bao write -f -field=secret_id auth/approle/role/chancery/secret-id > new; mv new secret-id";
    const ADVICE: &str = "each node needs its own SecretID";
    let (dir, ports) = (tempfile::tempdir()?, Ports::reserve()?);
    let no_issuer = dir.path().join("none");
    let address = format!("127.0.0.1:{}", ports.first());
    let bao = OpenBao::new(dir.path(), address, &no_issuer)?;
    let _server = bao.start().await?;
    write_credentials(&bao)?;
    bao.administrator(SETUP)?;
    bao.administrator("bao write auth/approle/role/chancery secret_id_num_uses=1 token_period=8s")?;
    bao.administrator(NEW_SECRET_ID)?;
    // The nodes share their authorities, so only the leader needs a login to start the cluster.
    let auth =
        "approle_auth = { approle_id = 'chancery', approle_secret_id_file = 'DIR/secret-id' }";
    let cluster = start_nodes(&bao, auth, (3, "softhsm"))?;
    let leader = cluster.node(&cluster.leader(&cluster.nodes()[0]).await?)?;
    let log = |node: &Node| std::fs::read_to_string(&node.log).unwrap_or_default();
    let status_has_advice = async |wanted| {
        eventually("the condition of the login", LIMIT, || async {
            let status = text(&cluster.cli(leader, &["cluster", "status"])?);
            Ok((status.contains(ADVICE) == wanted).then_some(()))
        })
        .await
    };
    status_has_advice(true).await?;
    eventually("a renewal after the token's first lifetime", LIMIT, || async {
        let renewed = r#"for a in $(bao list -format=json auth/token/accessors | tr -d '[]",'); do
            bao token lookup -format=json -accessor "$a"; done |
            awk -F'[:,]' '/"creation_time"/ {c = $2}
                /"last_renewal_time"/ && $2 - c >= 8 {ok = 1} END {exit !ok}'"#;
        bao.administrator(renewed).map(Some)
    })
    .await?;
    cluster.authority(leader, "x509", "prepare", "")?;
    ensure!(log(leader).matches("logged in to Vault").count() == 1);

    // The other nodes take new SecretIDs without a restart.
    for logins in [2, 3] {
        bao.administrator(NEW_SECRET_ID)?;
        eventually("the login of another node", LIMIT, || async {
            let logs: String = cluster.nodes().iter().map(log).collect();
            Ok((logs.matches("logged in to Vault").count() == logins).then_some(()))
        })
        .await?;
    }
    status_has_advice(false).await?;

    // A revoked token is replaced at the next signature.
    bao.administrator("bao token revoke -mode=path auth/approle")?;
    let refused = format!("{:?}", cluster.authority(leader, "x509", "prepare", ""));
    ensure!(refused.contains(ADVICE), "{refused}");
    bao.administrator(NEW_SECRET_ID)?;
    eventually("a signature with the new token", LIMIT, || async {
        cluster.authority(leader, "x509", "prepare", "").map(Some)
    })
    .await?;
    let secret_id = std::fs::read_to_string(dir.path().join("secret-id"))?;
    ensure!(!log(leader).contains(secret_id.trim()));
    Ok(())
}
