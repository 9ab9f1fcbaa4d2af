//! OIDC discovery: relying parties that do not know SPIFFE verify JWT-SVIDs with it.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_api::spire::api::server::bundle::v1::AppendBundleRequest;
use chancery_api::spire::api::server::bundle::v1::bundle_client::BundleClient;
use chancery_api::spire::api::types::JwtKey;
use chancery_identity::bundle::Bundle;
use chancery_identity::id::TrustDomain;
use chancery_identity::jwt_svid::JwtAlgorithm;
use chancery_tests::cluster::{Cluster, LIMIT, Node, Options, bin_dir, eventually, text};
use chancery_tests::tls::connect_admin;
use rcgen::PublicKeyData as _;
use serde_json::Value;

use crate::federation_endpoint::{get, trusting};

const ISSUER: &str = "https://oidc.test/tenant";

/// Writes a new certificate for the issuer's host, and returns it.
fn certificate(folder: &Path) -> anyhow::Result<Vec<u8>> {
    let made = rcgen::generate_simple_self_signed(["oidc.test".to_owned()])?;
    // The key first: the server keeps the last pair until both files fit.
    let key = folder.join("key.pem");
    std::fs::write(&key, "")?;
    let private = std::os::unix::fs::PermissionsExt::from_mode(0o600);
    std::fs::set_permissions(&key, private)?;
    std::fs::write(&key, made.signing_key.serialize_pem())?;
    std::fs::write(folder.join("cert.pem"), made.cert.pem())?;
    Ok(made.cert.pem().into_bytes())
}

/// Mints a token on a node.
fn mint(cluster: &Cluster, node: &Node) -> anyhow::Result<String> {
    let args = [
        "jwt",
        "mint",
        "-spiffeID",
        "spiffe://example.org/web",
        "-audience",
        "db",
    ];
    let minted = cluster.cli(node, &args)?;
    ensure!(minted.status.success(), "{}", text(&minted));
    Ok(String::from_utf8(minted.stdout)?.trim().to_owned())
}

/// Verifies a token as a relying party does, only with the published documents. Returns its key id.
fn verify(token: &str, configuration: &Value, keys: &Value) -> anyhow::Result<String> {
    let (message, signature) = token.rsplit_once('.').context("a signature")?;
    let part = |at: usize| -> anyhow::Result<Value> {
        let part = message.split('.').nth(at).context("a part")?;
        Ok(serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part)?)?)
    };
    let (header, claims) = (part(0)?, part(1)?);
    ensure!(claims["iss"] == configuration["issuer"], "{claims}");
    let mut keys = keys["keys"].as_array().context("keys")?.iter();
    let key = keys
        .find(|key| key["kid"] == header["kid"])
        .context("its key")?;
    ensure!(key["use"] == "sig" && key["alg"] == header["alg"], "{key}");
    let algorithm = JwtAlgorithm::from_name(key["alg"].as_str().context("alg")?);
    // SPIFFE's parser for the same form of key.
    let mut of_spiffe = key.clone();
    of_spiffe["use"] = "jwt-svid".into();
    let bundle = serde_json::json!({ "keys": [of_spiffe] }).to_string();
    let trust_domain = TrustDomain::parse("example.org")?;
    let (bundle, errors) = Bundle::parse_spiffe_json(trust_domain, bundle.as_bytes())?;
    ensure!(errors.is_empty(), "{errors:?}");
    let public = bundle.jwt_authorities[0].public_key();
    let signature = URL_SAFE_NO_PAD.decode(signature)?;
    let algorithm = algorithm.context("a known algorithm")?;
    algorithm.verify(public, message.as_bytes(), &signature)?;
    Ok(header["kid"].as_str().context("a key id")?.to_owned())
}

/// Runs `jwt inspect` with the token on standard input.
fn inspect(node: &Node, token: &str) -> anyhow::Result<Value> {
    let mut child = Command::new(bin_dir()?.join("chancery"))
        .args(["jwt", "inspect", "-output", "json", "-socketPath"])
        .arg(&node.admin_socket)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut input = child.stdin.take().context("its standard input")?;
    input.write_all(token.as_bytes())?;
    drop(input);
    let output = child.wait_with_output()?;
    ensure!(output.status.success(), "{}", text(&output));
    Ok(serde_json::from_slice(&output.stdout)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oidc_discovery_verifies_tokens_across_a_change_of_key_type() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let first = certificate(folder.path())?;
    let id = std::process::id();
    let address = format!("127.{}.{}.200:8444", 1 + id / 256 % 250, id % 256);
    let files = folder.path().display();
    let listener = format!(
        "address = \"{address}\"\nserving_cert_file = {{ cert_file_path = \"{files}/cert.pem\", key_file_path = \"{files}/key.pem\", file_sync_interval = \"1s\" }}\n"
    );
    let mut cluster = Cluster::start(&Options {
        nodes: 1,
        extra: &format!(
            "\n[issuance]\njwt_issuer = \"{ISSUER}\"\njwt_key_type = \"rsa-2048\"\n\n[oidc]\n{listener}"
        ),
        ..Options::default()
    })?;
    let node = cluster.nodes()[0].clone();
    let page = |root: &[u8], path: &str| -> anyhow::Result<Value> {
        let answer = get(&address, "oidc.test", trusting(root)?, path)?;
        ensure!(answer.head.starts_with("http/1.1 200"), "{}", answer.head);
        Ok(serde_json::from_str(&answer.body)?)
    };
    let configuration = page(&first, "/tenant/.well-known/openid-configuration")?;
    ensure!(configuration["issuer"] == ISSUER, "{configuration}");
    ensure!(
        configuration["jwks_uri"] == format!("{ISSUER}/keys"),
        "{configuration}"
    );
    let keys = page(&first, "/tenant/keys")?;
    let token = mint(&cluster, &node)?;
    let old = verify(&token, &configuration, &keys)?;
    ensure!(keys["keys"][0]["alg"] == "RS256", "{keys}");

    let seen = inspect(&node, &token)?;
    ensure!(
        seen["key"]["key_id"] == old.as_str() && seen["claims"]["iss"] == ISSUER,
        "{seen}"
    );
    ensure!(
        seen["spiffe"]["accepted"] == true && seen["oidc"]["accepted"] == true,
        "{seen}"
    );
    let changed = inspect(&node, &format!("{}AAAA", &token[..token.len() - 4]))?;
    ensure!(changed["oidc"]["accepted"] == false, "{changed}");

    // The same documents for a static host.
    let site = folder.path().join("site").display().to_string();
    let exported = cluster.cli(&node, &["oidc", "export", "-write", &site])?;
    ensure!(exported.status.success(), "{}", text(&exported));
    for (file, served) in [
        (".well-known/openid-configuration", &configuration),
        ("keys", &keys),
    ] {
        let file = std::fs::read(Path::new(&site).join(file))?;
        ensure!(serde_json::from_slice::<Value>(&file)? == *served);
    }

    // New certificate files are used without a restart.
    let second = certificate(folder.path())?;
    eventually("the new certificate", LIMIT, || async {
        Ok(Some(page(&second, "/keys")?))
    })
    .await?;

    // A running cluster changes the key type, and moves behind a proxy.
    let config = std::fs::read_to_string(&node.config)?;
    ensure!(config.contains(&listener), "{config}");
    let socket = folder.path().join("oidc.sock");
    let behind_proxy = format!("listen_socket_path = \"{}\"\n", socket.display());
    let config = config.replace("jwt_key_type = \"rsa-2048\"", "jwt_key_type = \"ec-p256\"");
    std::fs::write(&node.config, config.replace(&listener, &behind_proxy))?;
    cluster.restart(&node.id, &[])?;
    let keys = || -> anyhow::Result<Value> {
        let mut stream = UnixStream::connect(&socket)?;
        stream.write_all(b"GET /keys HTTP/1.1\r\nhost: oidc.test\r\nconnection: close\r\n\r\n")?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        Ok(serde_json::from_str(
            answer.split_once("\r\n\r\n").context("an answer")?.1,
        )?)
    };
    let next = cluster.authority(&node, "jwt", "prepare", "")?;
    let prepared = keys()?;
    let ids: Vec<_> = prepared["keys"]
        .as_array()
        .context("keys")?
        .iter()
        .collect();
    ensure!(
        ids.len() == 2 && ids[1]["kid"] == next.as_str(),
        "{prepared}"
    );
    ensure!(verify(&mint(&cluster, &node)?, &configuration, &prepared)? == old);
    cluster.authority(&node, "jwt", "activate", &next)?;
    let new = mint(&cluster, &node)?;
    ensure!(verify(&new, &configuration, &keys()?)? == next);
    ensure!(inspect(&node, &new)?["key"]["algorithm"] == "ES256");
    // Tokens of the old key stay valid.
    ensure!(verify(&token, &configuration, &keys()?)? == old);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oidc_key_set_of_80_keys_warns_until_it_has_own_keys_only() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&Options {
        nodes: 1,
        keys: "disk",
        extra: &format!("\n[issuance]\njwt_issuer = \"{ISSUER}\"\n"),
        ..Options::default()
    })?;
    let node = cluster.nodes()[0].clone();
    let site = cluster.dir().join("site").display().to_string();
    // The IDs of the keys, and the warnings.
    let export = |cluster: &Cluster| {
        let exported = cluster.cli(&node, &["oidc", "export", "-write", &site])?;
        ensure!(exported.status.success(), "{}", text(&exported));
        let set: Value = serde_json::from_slice(&std::fs::read(Path::new(&site).join("keys"))?)?;
        let keys = set["keys"].as_array().context("keys")?.iter();
        let ids: Vec<_> = keys.map(|key| key["kid"].clone()).collect();
        Ok((ids, String::from_utf8(exported.stderr)?))
    };
    let has_condition = |cluster: &Cluster| {
        let conditions = cluster.status(&node)?["conditions"].to_string();
        anyhow::Ok(conditions.contains("oidc_key_set_large"))
    };

    let public_key =
        rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.subject_public_key_info();
    let other = |at: usize| JwtKey {
        public_key: public_key.clone(),
        key_id: format!("other-{at}"),
        ..JwtKey::default()
    };
    let others = AppendBundleRequest {
        jwt_authorities: (0..78).map(other).collect(),
        ..AppendBundleRequest::default()
    };
    let mut client = BundleClient::new(connect_admin(&node.admin_socket).await?);
    client.append_bundle(others).await?;
    let (ids, warnings) = export(&cluster)?;
    ensure!(ids.len() == 79 && warnings.is_empty(), "{ids:?} {warnings}");
    let old = ids[0].clone();

    let new = cluster.authority(&node, "jwt", "prepare", "")?;
    cluster.authority(&node, "jwt", "activate", &new)?;
    let own = [Value::from(new), old];
    let (ids, warnings) = export(&cluster)?;
    ensure!(ids.len() == 80 && ids[..2] == own, "{ids:?}");
    ensure!(warnings.contains("has 80 keys, 2 of them"), "{warnings}");
    eventually("the condition", LIMIT, || async {
        Ok(has_condition(&cluster)?.then_some(()))
    })
    .await?;

    let config = std::fs::read_to_string(&node.config)?;
    std::fs::write(&node.config, config + "\n[oidc]\nown_keys_only = true\n")?;
    cluster.restart(&node.id, &[])?;
    let (ids, warnings) = export(&cluster)?;
    ensure!(
        ids == own && !warnings.contains("key set"),
        "{ids:?} {warnings}"
    );
    ensure!(!has_condition(&cluster)?);
    ensure!(inspect(&node, &mint(&cluster, &node)?)?["oidc"]["accepted"] == true);
    Ok(())
}
