//! The user alice, and an identity provider for her. Nodes verify her token as they verify that of any
//! provider, so the server has no code for test users.
//!
//! The provider serves only its public key. The private key is only in memory, and
//! the token is in the private folder, so other users of this machine cannot act as alice.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use chancery_api::chancery::swarm::v1::{Template, Users};
use chancery_base::environment::{generator, now};
use chancery_http2::pages::serve_once;
use serde_json::json;
use tokio::net::TcpListener;

use crate::Setup;
use crate::cluster::Cluster;
use crate::folder::write;
use crate::issuer::accept;
use crate::ports::address;

const AUDIENCE: &str = "chancery-dev";
/// As at most providers, so that a program that never extends its AI agents fails on the laptop too.
const TOKEN_SECONDS: i64 = 300;
const REPLACE_EVERY: Duration = Duration::from_secs(10);
const REQUEST_LIMIT: Duration = Duration::from_secs(5);

/// The swarm that `examples/python/hello.py` uses.
pub(crate) fn swarm(setup: &Setup, root: &Cluster) -> Template {
    Template {
        name: "hello".to_owned(),
        minters: vec![setup.settings.spiffe_id(&root.layout.user_path())],
        lifetime: 3_600,
        depth: 3,
        resources: vec!["http://127.0.0.1:8000/mcp".to_owned()],
        scopes: vec!["read".to_owned()],
        users: Some(Users {
            issuer: url(root),
            audience: AUDIENCE.to_owned(),
            scopes: vec!["publish".to_owned()],
            claim: None,
        }),
        ..Template::default()
    }
}

pub(crate) fn token_file(setup: &Setup) -> PathBuf {
    setup.folders.run().join("alice.token")
}

/// Writes the token, and listens on the provider's port. The result serves, and keeps the token
/// fresh, until it is dropped.
pub(crate) async fn bind(
    setup: &Setup,
    root: &Cluster,
) -> anyhow::Result<impl Future<Output = Infallible> + use<>> {
    let url = url(root);
    let key = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING)?;
    let file = token_file(setup);
    write(&file, &token(&key, &url)?)?;
    // An uncompressed point: the byte 4, then both coordinates.
    let (x, y) = key.public_key().as_ref()[1..].split_at(32);
    // Readers ignore unknown fields, so one page is both the discovery document and the key set.
    let page = json!({
        "issuer": url,
        "jwks_uri": format!("{url}/keys"),
        "keys": [{"kty": "EC", "crv": "P-256", "x": BASE64.encode(x), "y": BASE64.encode(y)}],
    });
    let own = address(root.nodes[0].ports.users);
    let listener = TcpListener::bind(own)
        .await
        .with_context(|| format!("cannot listen on {own}"))?;
    let serving = accept(listener, move |client| {
        let page = page.to_string();
        let served = serve_once(client, REQUEST_LIMIT, move |_| {
            std::future::ready(http::Response::new(page.clone().into()))
        });
        tokio::time::timeout(REQUEST_LIMIT, served)
    });
    Ok(async move {
        tokio::select! {
            never = serving => never,
            never = replace_tokens(&key, &url, &file) => never,
        }
    })
}

async fn replace_tokens(key: &EcdsaKeyPair, issuer: &str, file: &Path) -> Infallible {
    loop {
        tokio::time::sleep(REPLACE_EVERY).await;
        // After a failure, the last token is valid for many more attempts.
        let _ = token(key, issuer).and_then(|token| write(file, &token));
    }
}

fn url(root: &Cluster) -> String {
    format!("http://{}", address(root.nodes[0].ports.users))
}

fn token(key: &EcdsaKeyPair, issuer: &str) -> anyhow::Result<String> {
    let claims = json!({
        "iss": issuer, "sub": "alice", "aud": AUDIENCE, "scope": "read publish",
        "iat": now(), "exp": now() + TOKEN_SECONDS,
    });
    let input = [json!({"alg": "ES256", "typ": "at+jwt"}), claims]
        .map(|part| BASE64.encode(part.to_string()))
        .join(".");
    let signature = key.sign(&generator(), input.as_bytes())?;
    Ok(format!("{input}.{}", BASE64.encode(signature)))
}
