//! The rate of X.509-SVIDs for the tokens of a platform, with three nodes and the client on the same
//! processors.

use std::time::Duration;

use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_api::spire::api::types::{Entry, Selector};
use chancery_base::environment;
use chancery_identity::bundle::pem;
use serde_json::json;

use super::oauth::{CONNECTIONS, Listener};
use super::{Ratio, limits};
use crate::agent::key_and_csr;

/// Entries of the platform. The requests name no SPIFFE ID, so each is compared with all of them.
const REPOSITORIES: usize = 1_000;

pub(super) async fn row(seconds: u64) -> anyhow::Result<Ratio> {
    let (folder, key) = (
        tempfile::tempdir()?,
        EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING)?,
    );
    let (x, y) = key.public_key().as_ref()[1..].split_at(32);
    let [x, y] = [x, y].map(|part| URL_SAFE_NO_PAD.encode(part));
    let keys = folder.path().join("keys");
    std::fs::write(
        &keys,
        json!({"keys": [{"kty": "EC", "crv": "P-256", "x": x, "y": y}]}).to_string(),
    )?;
    let listener = Listener::start(
        "",
        &format!(
            "[[platforms]]\nname = \"ci\"\npreset = \"github\"\nclaims.repository_owner_id = \"42\"\n\
             rate_per_job = 1000000\nkeys_file = \"{}\"\n",
            keys.display()
        ),
    )?;
    let cluster = &listener.cluster;
    let entries = (0..REPOSITORIES).map(|number| Entry {
        selectors: vec![Selector {
            r#type: "token".into(),
            value: format!("repository_id:{number}"),
        }],
        ..cluster.entry("/spire/platform/ci", &format!("/ci/{number}"))
    });
    cluster
        .create(&cluster.nodes()[0], entries.collect())
        .await?;

    let mut forms = Vec::new();
    for number in 0..CONNECTIONS {
        let now = environment::now();
        let claims = json!({
            "iss": "https://token.actions.githubusercontent.com", "aud": "https://localhost/platforms/ci",
            "sub": "repo:acme/pay:ref:refs/heads/main", "jti": environment::uuid_v4(), "iat": now, "exp": now + 3_600,
            "repository_owner_id": "42", "repository_id": number.to_string(), "repository": "acme/pay",
            "ref": "refs/heads/main", "run_id": "9001", "run_attempt": "1", "actor": "alice", "event_name": "push",
        });
        let parts = [json!({"alg": "ES256"}), claims];
        let input = parts
            .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
            .join(".");
        let signature =
            URL_SAFE_NO_PAD.encode(key.sign(&environment::generator(), input.as_bytes())?);
        let csr = pem("CERTIFICATE REQUEST", &key_and_csr()?.1).replace('+', "%2B");
        forms.push(format!("token={input}.{signature}&csr={csr}"));
    }
    let limit =
        || Ok(1.0 / (1.0 / limits::verified_and_signed()? + 1.0 / limits::requests_checked()?));
    let names = [
        "X.509-SVIDs for the tokens of a platform, over HTTPS",
        "two verifications and one signature",
    ];
    let lasts = Duration::from_secs(seconds);
    listener
        .measure("/platforms/ci", forms, lasts, limit, names)
        .await
}
