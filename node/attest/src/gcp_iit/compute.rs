//! Reads an instance from the Compute Engine API.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use aws_lc_rs::rsa::KeyPair;
use aws_lc_rs::signature::RSA_PKCS1_SHA256;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_base::environment;
use chancery_base::secret_file::SecretFile;
use chancery_client::attest::metadata::Metadata;
use chancery_http_client::Response;
use chancery_identity::pem;
use chancery_identity::text::to_utf_8;
use serde::Deserialize;
use serde_json::{Value, json};
use zeroize::Zeroizing;

use super::token::ComputeEngine;
use super::{GcpIit, Settings};
use crate::AttestError;
use crate::cloud::{Endpoint, Failure, access_token, get, post_form, segment, variable};
use crate::evidence::{internal, json};

const SCOPE: &str = "https://www.googleapis.com/auth/compute.readonly";

/// The key file of a service account.
pub struct ServiceAccount {
    email: String,
    token_uri: Endpoint,
    key: KeyPair,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Instance {
    id: String,
    tags: Items<String>,
    labels: BTreeMap<String, String>,
    metadata: Items<Item>,
}

#[derive(Default, Deserialize)]
struct Items<T> {
    #[serde(default)]
    items: Vec<T>,
}

#[derive(Default, Deserialize)]
struct Item {
    key: String,
    value: Option<String>,
}

impl GcpIit {
    pub(super) async fn describe(&self, of: &ComputeEngine, now: i64) -> Result<Instance, Failure> {
        let token = self.access_token.get(now, self.log_in(now)).await?;
        let [project, zone, name] =
            [&of.project_id, &of.zone, &of.instance_name].map(|part| segment(part));
        let api = self.settings.compute_endpoint.as_str();
        let url = format!("{api}/compute/v1/projects/{project}/zones/{zone}/instances/{name}");
        let request = get(&url)?
            .header("authorization", &format!("Bearer {token}"))
            .quota(&of.project_id)
            .throttled_if(is_throttled);
        let instance: Instance = json(&self.web.fetch(request).await?)?;
        // A token stays valid for up to an hour after its instance is deleted, and a name can be
        // used again.
        match instance.id == of.instance_id {
            true => Ok(instance),
            false => Err(format!("another instance has the name {name} now").into()),
        }
    }

    async fn log_in(&self, now: i64) -> Result<(String, i64), Failure> {
        let file = self.settings.service_account_file.clone();
        let Some(file) =
            file.or_else(|| variable("GOOGLE_APPLICATION_CREDENTIALS").map(PathBuf::from))
        else {
            let host = variable("GCE_METADATA_HOST");
            let metadata = Metadata::parse(host.as_deref().unwrap_or("metadata.google.internal"));
            let metadata = metadata.map_err(|why| format!("GCE_METADATA_HOST {why}"))?;
            let path = "/computeMetadata/v1/instance/service-accounts/default/token";
            let page = metadata.get(path, &[("metadata-flavor", "Google")]).await;
            return Ok(access_token(
                page.map_err(|error| error.0)?.as_bytes(),
                now,
            )?);
        };
        let account = ServiceAccount::read(&file)?;
        let assertion = account.assertion(now)?;
        let grant = [
            ("grant_type", "urn:ietf:params:oauth:grant-type:jwt-bearer"),
            ("assertion", &assertion),
        ];
        let request = post_form(account.token_uri.as_str(), &grant)?;
        Ok(access_token(&self.web.fetch(request).await?, now)?)
    }
}

/// Compute Engine reports an exhausted rate quota as 403.
fn is_throttled(response: &Response) -> bool {
    response.status() == 403
        && json::<Value>(response.body()).is_ok_and(|body| {
            let reason = body["error"]["errors"][0]["reason"].as_str();
            matches!(reason, Some("rateLimitExceeded" | "userRateLimitExceeded"))
        })
}

impl Instance {
    pub(super) fn selectors(&self, settings: &Settings) -> Result<Vec<String>, AttestError> {
        let mut selectors: Vec<_> = self
            .tags
            .items
            .iter()
            .map(|tag| format!("tag:{tag}"))
            .collect();
        let labels = self
            .labels
            .iter()
            .filter(|(key, _)| settings.allowed_label_keys.contains(key));
        selectors.extend(labels.map(|(key, value)| format!("label:{key}:{value}")));
        for Item { key, value } in self
            .metadata
            .items
            .iter()
            .filter(|item| settings.allowed_metadata_keys.contains(&item.key))
        {
            let (value, limit) = (
                value.as_deref().unwrap_or_default(),
                settings.max_metadata_value_size,
            );
            if value.len() > limit {
                return Err(internal(format!(
                    "metadata {key:?} exceeded value limit ({} > {limit})",
                    value.len()
                )));
            }
            selectors.push(format!("metadata:{key}:{value}"));
        }
        Ok(selectors)
    }
}

impl ServiceAccount {
    /// Reads the JSON file.
    ///
    /// # Errors
    /// It is missing or invalid, or others may read it.
    pub fn read(path: &Path) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct File {
            client_email: String,
            private_key: String,
            token_uri: String,
        }
        let wrong = |why: &str| format!("{}: {why}", path.display());
        let bytes = SecretFile::document(path, 64 << 10)
            .read()
            .map_err(|error| error.to_string())?;
        let file = json::<File>(&to_utf_8(&bytes))
            .map_err(|_| wrong("is not the JSON key file of a service account"))?;
        let key = pem::private_key(Zeroizing::new(file.private_key).as_bytes()).ok();
        let key = key.and_then(|key| KeyPair::from_pkcs8(key.secret_der()).ok());
        Ok(Self {
            email: file.client_email,
            token_uri: Endpoint::parse(&file.token_uri)
                .map_err(|why| wrong(&format!("token_uri {why}")))?,
            key: key.ok_or_else(|| wrong("private_key is not an RSA key in PKCS#8"))?,
        })
    }

    /// RFC 7523 §2.1.
    fn assertion(&self, now: i64) -> Result<String, String> {
        let claims = json!({"iss": self.email, "scope": SCOPE, "aud": self.token_uri.as_str(), "iat": now, "exp": now + 600});
        let parts = [json!({"alg": "RS256", "typ": "JWT"}), claims]
            .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
        let (signed, mut signature) = (parts.join("."), vec![0; self.key.public_modulus_len()]);
        let result = self.key.sign(
            &RSA_PKCS1_SHA256,
            &environment::generator(),
            signed.as_bytes(),
            &mut signature,
        );
        result.map_err(|_| "cannot sign with the service account's key")?;
        Ok(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }
}
