//! The store `vault_kv`: a secret in the key-value engine of Vault or OpenBao for each entry. Its
//! fields are those of SPIRE's stores.

use std::path::PathBuf;
use std::sync::{Arc, LazyLock};

use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use chancery_base::secret_file::SecretFile;
use chancery_http_client::{Client, Request, Roots, Tls};
use chancery_tls::roots_file::read_certificates;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use rustls::ClientConfig;
use serde_json::{Map, Value, json};
use url::Url;
use zeroize::Zeroizing;

use super::{Entry, Parameters, Secret, Store, is_plain_name};
use crate::files::{certificates_pem, key_pem};

const RESPONSE_BYTES_MAX: usize = 64 << 10;
const TOKEN_BYTES_MAX: usize = 8 << 10;
const PATH_BYTES_MAX: usize = 512;

/// One for the process, so that all entries obey a `Retry-After`.
static CLIENT: LazyLock<Client> =
    LazyLock::new(|| Client::builder().bytes_max(RESPONSE_BYTES_MAX).build());

/// `[svid_store.vault_kv]`.
#[derive(Debug, Clone)]
pub(crate) struct VaultStore {
    pub(crate) address: Url,
    pub(crate) ca_file: Option<PathBuf>,
    pub(crate) token_file: PathBuf,
    pub(crate) namespace: Option<String>,
    pub(crate) mount: String,
    /// All secrets are below this path.
    pub(crate) prefix: String,
    /// Of the key-value engine: 1 or 2.
    pub(crate) version: u8,
}

impl Store for VaultStore {
    fn name(&self) -> &'static str {
        "vault_kv"
    }

    fn parameters(&self, entry: &Entry) -> Result<Parameters, String> {
        Parameters::of(entry, &["path"])
    }

    fn target(&self, _: &Entry, parameters: &Parameters) -> Result<String, String> {
        Self::parse_path(parameters.required("path")?).map_err(|why| format!("path: {why}"))
    }

    async fn put(&self, target: &str, secret: &Secret) -> anyhow::Result<()> {
        let mut fields = json!({
            "spiffeID": secret.svid.id,
            "x509SVID": *certificates_pem(&secret.svid.chain),
            "x509SVIDKey": *key_pem(&secret.svid.key),
            "bundle": secret.bundle.to_pem(),
        });
        if !secret.federated.is_empty() {
            let bundles = secret.federated.iter();
            let bundles =
                bundles.map(|b| (format!("spiffe://{}", b.trust_domain), b.to_pem().into()));
            fields["federatedBundles"] = Map::from_iter(bundles).into();
        }
        if self.version == 2 {
            fields = json!({ "data": fields });
        }
        let body = Bytes::from_owner(Zeroizing::new(fields.to_string().into_bytes()));
        self.send(Method::POST, "data", target, body).await
    }

    async fn delete(&self, target: &str) -> anyhow::Result<()> {
        match Self::parse_path(target) {
            // Deleting the metadata destroys all versions.
            Ok(_) => {
                self.send(Method::DELETE, "metadata", target, Bytes::new())
                    .await
            }
            Err(_) => Ok(()),
        }
    }
}

impl VaultStore {
    /// Checks a path in Vault.
    pub(crate) fn parse_path(path: &str) -> Result<String, &'static str> {
        match path.len() <= PATH_BYTES_MAX && path.split('/').all(is_plain_name) {
            true => Ok(path.to_owned()),
            false => Err("must be names of letters, digits, '-', '_' and '.', separated by '/'"),
        }
    }

    /// Checks the files with the token and the CA certificates. Does not connect.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        // Another program may write the token after the agent has started.
        if self.token_file.exists() {
            self.token()?;
        }
        self.tls().map(drop)
    }

    fn token(&self) -> anyhow::Result<HeaderValue> {
        let token = SecretFile::token(&self.token_file, TOKEN_BYTES_MAX).read();
        let mut token = HeaderValue::from_bytes(&token.context("token_file")?)
            .context("token_file: does not contain a token")?;
        token.set_sensitive(true);
        Ok(token)
    }

    fn tls(&self) -> anyhow::Result<Option<Arc<ClientConfig>>> {
        let roots = match &self.ca_file {
            _ if self.address.scheme() == "http" => return Ok(None),
            None => Roots::system().map_err(|why| anyhow!(why))?,
            Some(path) => {
                let key = || format!("ca_cert_path: {}", path.display());
                let found = read_certificates(path).with_context(key)?;
                let roots = Roots::new(found);
                roots.with_context(|| format!("{}: has no certificate", key()))?
            }
        };
        let config = Tls::trusting(roots).build();
        config.map(Some).map_err(|why| anyhow!(why))
    }

    /// `api` is the part of the path that only version 2 of the engine has.
    pub(crate) async fn send(
        &self,
        method: Method,
        api: &str,
        target: &str,
        body: Bytes,
    ) -> anyhow::Result<()> {
        let Self { mount, prefix, .. } = self;
        let path = match self.version {
            1 => format!("{mount}/{prefix}/{target}"),
            _ => format!("{mount}/{api}/{prefix}/{target}"),
        };
        let url = self.address.join(&format!("/v1/{path}"))?;
        let token = (HeaderName::from_static("x-vault-token"), self.token()?);
        // A second write stores the same SVID. With 412, a standby does not know the token yet.
        let mut request = Request::new(method, url)
            .headers(HeaderMap::from_iter([token]))
            .body(body)
            .repeatable()
            .retry_if(|response| response.status() == StatusCode::PRECONDITION_FAILED);
        if let Some(namespace) = &self.namespace {
            request = request.header("x-vault-namespace", namespace);
        }
        let client = self
            .tls()?
            .map_or_else(|| CLIENT.clone(), |tls| CLIENT.with_tls(tls));
        let response = client
            .send(request)
            .await
            .map_err(|error| match error.is_untrusted() {
                true => anyhow!("{error}; ca_cert_path must contain its CA certificate"),
                false => anyhow!("{error}"),
            })?;
        if response.status().is_success() {
            return Ok(());
        }
        let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        let reason = body["errors"][0].as_str().or(body["warnings"][0].as_str());
        let reason = reason.unwrap_or_default().split_whitespace().take(40);
        bail!(
            "{path}: {}: {}",
            response.status(),
            Vec::from_iter(reason).join(" ")
        )
    }
}
