//! Fetches the keys of the pod's own Kubernetes cluster, whose API server may refuse anonymous calls.
//!
//! The pod's token goes only to the configured issuer, and only if the CA of the pod's service account
//! verifies that server. It never follows a redirect or an address in a document.

use std::path::{Path, PathBuf};

use chancery_http_client::{Client, Request};

use crate::discovery;
use crate::key_set::KeySet;

/// The token beside `ca_file`, if that is in the volume of a service account.
pub(super) fn token_file(ca_file: &Path) -> Option<PathBuf> {
    let is_own = ca_file.ends_with("kubernetes.io/serviceaccount/ca.crt");
    is_own.then(|| ca_file.with_file_name("token"))
}

/// Kubernetes lets every service account read the keys. The kubelet replaces the token, so each call reads it.
pub(super) async fn fetch_keys(
    client: &Client,
    issuer: &str,
    token_file: &Path,
) -> Result<KeySet, String> {
    let path = token_file.to_owned();
    let token = tokio::task::spawn_blocking(move || chancery_config::read_text(&path))
        .await
        .map_err(|error| error.to_string())?
        .map_err(|why| format!("{}: {why}", token_file.display()))?;
    let mut url = discovery::parse_issuer(issuer)?;
    url.set_path("/openid/v1/jwks");
    let request = Request::get(url.clone())
        .header("accept", "application/jwk-set+json")
        .header("authorization", &format!("Bearer {}", token.trim()));
    let response = client
        .send(request)
        .await
        .map_err(|error| error.to_string())?;
    if !response.status().is_success() {
        return Err(format!("{url} returned HTTP status {}", response.status()));
    }
    KeySet::parse(response.body())
}
