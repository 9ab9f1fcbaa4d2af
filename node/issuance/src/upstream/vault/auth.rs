//! Vault's auth methods.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use chancery_base::secrets;
use serde_json::json;
use zeroize::Zeroizing;

use super::answer;
use super::client::{Client, blocking};
use crate::upstream::UpstreamError;

/// Shortest and longest interval between two renewals of a configured token.
const RENEW_MIN: Duration = Duration::from_secs(1);
const RENEW_MAX: Duration = Duration::from_secs(3_600);
/// Interval after a failed renewal. The file may have a renewable token by then.
const RENEW_RETRY: Duration = Duration::from_secs(30);

/// How a node logs in. `mount_point` is the path of the auth method.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VaultAuth {
    /// A file with a token.
    Token(PathBuf),
    /// AppRole.
    AppRole {
        /// Path of the method.
        mount_point: String,
        /// RoleID.
        role_id: String,
        /// File with the SecretID.
        secret_id: PathBuf,
    },
    /// A TLS client certificate.
    Certificate {
        /// Path of the method.
        mount_point: String,
        /// `None`: Vault tries every role.
        role: Option<String>,
        /// PEM: the certificate and its intermediates.
        certificate: PathBuf,
        /// PEM: its private key.
        key: PathBuf,
    },
    /// The token of a Kubernetes service account.
    Kubernetes {
        /// Path of the method.
        mount_point: String,
        /// The role.
        role: String,
        /// File with the token.
        token: PathBuf,
    },
}

/// Returns a token for one signature.
pub(super) async fn log_in(client: &Client) -> Result<Zeroizing<String>, UpstreamError> {
    let (mount_point, request) = match &client.settings().auth {
        VaultAuth::Token(path) => return read_secret(path).await,
        VaultAuth::AppRole {
            mount_point,
            role_id,
            secret_id,
        } => {
            let secret_id = read_secret(secret_id).await?;
            let request = json!({"role_id": role_id, "secret_id": *secret_id});
            (mount_point, request)
        }
        VaultAuth::Certificate {
            mount_point, role, ..
        } => (mount_point, json!({"name": role.as_deref().unwrap_or("")})),
        VaultAuth::Kubernetes {
            mount_point,
            role,
            token,
        } => {
            let path = token.clone();
            let read = move || secrets::service_account_token(&path).map_err(|e| e.to_string());
            let token = blocking(read).await?;
            (mount_point, json!({"role": role, "jwt": *token}))
        }
    };
    let path = format!("auth/{mount_point}/login");
    let (token, _) = answer::token(&client.post(&path, None, &request).await?)?;
    Ok(token)
}

/// Revokes the token of a login in the background. If that fails, the token expires by itself.
pub(super) fn log_out(client: Arc<Client>, token: Zeroizing<String>) {
    if matches!(client.settings().auth, VaultAuth::Token(_)) {
        return;
    }
    tokio::spawn(async move {
        let (path, request) = ("auth/token/revoke-self", json!({}));
        if let Err(error) = client.post(path, Some(&token), &request).await {
            tracing::debug!(%error, "the Vault token was not revoked");
        }
    });
}

/// Renews a configured token after half of its lifetime. Returns if another method is configured.
pub(super) async fn keep_token(client: Arc<Client>) {
    let VaultAuth::Token(file) = &client.settings().auth else {
        return;
    };
    loop {
        let renew = async {
            let (path, token) = ("auth/token/renew-self", read_secret(file).await?);
            answer::token(&client.post(path, Some(&token), &json!({})).await?)
        };
        let pause = match renew.await {
            Ok((_, lease)) => (lease / 2).clamp(RENEW_MIN, RENEW_MAX),
            Err(error) => {
                tracing::debug!(%error, "the Vault token was not renewed");
                RENEW_RETRY
            }
        };
        tokio::time::sleep(pause).await;
    }
}

async fn read_secret(path: &Path) -> Result<Zeroizing<String>, UpstreamError> {
    let path = path.to_owned();
    blocking(move || {
        let text = secrets::join_token(&path).read_text();
        text.map_err(|error| error.to_string())
    })
    .await
}
