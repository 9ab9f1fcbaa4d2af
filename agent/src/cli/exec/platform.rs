//! Gets the files from a server, for the token of a platform. No agent runs.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use chancery_api::workload as api;
use chancery_base::backoff::Backoff;
use chancery_base::environment;
use chancery_client::credentials::{self, WorkloadKeyType};
use chancery_client::workload::Svid;
use chancery_http_client::{Client, Request, Roots, Tls};
use chancery_identity::{bundle, pem};
use chancery_tls::roots_file::read_certificates;
use clap::Args;
use futures::{StreamExt as _, stream};
use serde::Deserialize;
use serde_json::Value;
use url::{Url, form_urlencoded};

use super::choice::Choice;
use super::formats::Formats;
use super::platform_token::TokenSource;
use super::sources::{Failure, Part, Source};
use crate::clock::sleep_unless_clock_steps;

/// A server may wait 5 s for the platform's keys, and 10 s in its queue.
const REQUEST_LIMIT: Duration = Duration::from_secs(20);
/// Range of the pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);
/// The trust bundle arrives only with an SVID, and `chancery rotate` gives jobs this long to fetch a new root.
const RENEWAL_PAUSE_MAX: Duration = Duration::from_secs(30 * 60);

#[derive(Args)]
#[command(next_help_heading = "Without an agent")]
pub(super) struct PlatformFlags {
    /// Gets the SVIDs from a server, for the token of the platform with this name
    #[arg(
        long,
        value_name = "NAME",
        requires = "url",
        conflicts_with = "socket_path"
    )]
    platform: Option<String>,
    /// URL of the cluster's OIDC issuer, such as https://oidc.example.org
    #[arg(long, value_name = "URL", requires = "platform")]
    url: Option<Url>,
    /// PEM file with the CA certificates of that URL (default: the system's)
    #[arg(long = "caFile", value_name = "FILE", requires = "platform")]
    ca_file: Option<PathBuf>,
    /// Key type of the X.509-SVID: ec-p256, ec-p384 or rsa-2048
    #[arg(long = "keyType", value_name = "TYPE", default_value = "ec-p256")]
    #[arg(requires = "platform", conflicts_with = "socket_path")]
    key_type: WorkloadKeyType,
    #[command(flatten)]
    token: TokenSource,
}

struct Platform {
    url: Url,
    client: Client,
    token: TokenSource,
    choice: Choice,
    key_type: WorkloadKeyType,
    formats: Formats,
}

#[derive(Deserialize)]
struct Response {
    spiffe_id: String,
    expires_at: i64,
    #[serde(alias = "x509_svid", alias = "jwt_svid")]
    svid: String,
    #[serde(flatten)]
    own: Bundle,
    federated_bundles: BTreeMap<String, Bundle>,
}

#[derive(Deserialize)]
struct Bundle {
    bundle: String,
    jwt_bundle: Value,
}

impl PlatformFlags {
    /// The files, and new ones after half of their lifetime; `None` without `-platform`.
    pub(super) fn source(
        &self,
        choice: &Choice,
        formats: &Formats,
    ) -> anyhow::Result<Option<Source>> {
        let (Some(name), Some(mut url)) = (&self.platform, self.url.clone()) else {
            return Ok(None);
        };
        ensure!(url.scheme() == "https", "-url must begin with https://");
        if let Ok(mut path) = url.path_segments_mut() {
            path.pop_if_empty().extend(["platforms", name]);
        }
        let mut client = Client::builder().time_limit(REQUEST_LIMIT);
        if let Some(path) = &self.ca_file {
            let found = read_certificates(path)
                .map_err(|why| anyhow!("-caFile {}: {why}", path.display()))?;
            let roots = Roots::new(found);
            let tls = Tls::trusting(roots.context("-caFile has no CA certificate")?).build();
            client = client.tls(tls.map_err(anyhow::Error::msg)?);
        }
        let platform = Arc::new(Platform {
            url,
            client: client.build(),
            token: self.token.clone(),
            choice: choice.clone(),
            key_type: self.key_type,
            formats: formats.clone(),
        });
        let backoff = Backoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX);
        let state = (platform, Duration::ZERO, backoff, false);
        let parts = stream::unfold(state, async |(platform, pause, mut backoff, has_files)| {
            sleep_unless_clock_steps(pause).await;
            Some(match platform.fetch().await {
                Ok(part) => {
                    let pause = renewal_pause(part.expires_at.saturating_sub(environment::now()));
                    backoff.reset();
                    (Ok(part), (platform, pause, backoff, true))
                }
                // Once the command runs, a refusal may end: the next token is newer, or a lock is lifted.
                Err(mut failure) => {
                    failure.is_final &= !has_files;
                    let pause = backoff.next(0.5 + environment::fraction() / 2.0);
                    (Err(failure), (platform, pause, backoff, has_files))
                }
            })
        });
        Ok(Some(parts.boxed()))
    }
}

impl Platform {
    async fn fetch(&self) -> Result<Part, Failure> {
        let (formats, token) = (&self.formats, self.token.get(&self.url).await?);
        let (mut files, mut responses) = (Vec::new(), Vec::new());
        // Only a response with an SVID has the bundles.
        if formats.has_x509() || formats.jwt_files().is_empty() {
            let key = self
                .key_type
                .generate()
                .await
                .context("cannot generate a key")?;
            let csr = credentials::csr(&*key).context("cannot create a CSR")?;
            let csr = bundle::pem("CERTIFICATE REQUEST", &csr);
            let response = self.post(&token, "csr", &[csr]).await?;
            let svid = Svid::read(&api::X509svid {
                spiffe_id: response.spiffe_id.clone(),
                x509_svid: certificates(&response.svid)?.concat(),
                x509_svid_key: key.serialize_der(),
                bundle: certificates(&response.own.bundle)?.concat(),
                ..api::X509svid::default()
            })?;
            let federated = response.federated_bundles.values();
            let federated = federated.flat_map(|of| certificates(&of.bundle).unwrap_or_default());
            if formats.has_x509() {
                files = formats.x509_files(&formats.x509_content(svid, federated.collect()));
            }
            responses.push(response);
        }
        for file in formats.jwt_files() {
            let response = self.post(&token, "audience", &file.audience).await?;
            files.push(formats.token_file(file, &response.svid));
            responses.push(response);
        }
        let last = responses.last().context("there is no response")?;
        let own = Vec::from_iter(last.spiffe_id.split('/').take(3)).join("/");
        let federated = last.federated_bundles.iter();
        let bundles = federated
            .map(|(name, bundle)| (format!("spiffe://{name}"), bundle))
            .chain([(own.clone(), &last.own)])
            .map(|(id, bundle)| (id, bundle.jwt_bundle.to_string().into_bytes()));
        files.extend(formats.jwt_bundle_files(&bundles.collect(), &own));
        let expires_at = responses.iter().map(|one| one.expires_at).min();
        Ok(Part {
            files,
            expires_at: expires_at.unwrap_or(0),
        })
    }

    async fn post(&self, token: &str, name: &str, values: &[String]) -> Result<Response, Failure> {
        let form = form_urlencoded::Serializer::new(String::new())
            .append_pair("token", token)
            .extend_pairs(values.iter().map(|value| (name, value)))
            .extend_pairs(self.choice.spiffe_id().map(|id| ("spiffe_id", id)))
            .extend_pairs(self.choice.hint.iter().map(|hint| ("hint", hint)))
            .finish();
        let request = Request::post(self.url.clone(), form)
            .header("content-type", "application/x-www-form-urlencoded");
        let (status, body) = match self.client.send(request).await {
            Ok(response) => (response.status(), response.into_body()),
            Err(error) if error.is_untrusted() => {
                return Err(Failure::lasting(anyhow!(
                    "{error}; pass its CA with -caFile"
                )));
            }
            Err(error) => match error.throttled() {
                Some(response) => (response.status, response.body.clone()),
                None => return Err(anyhow::Error::from(error).into()),
            },
        };
        let url = &self.url;
        if status.is_success() {
            let issued: Response = serde_json::from_slice(&body)
                .with_context(|| format!("the response of {url} is malformed"))?;
            self.choice.keep([&issued.spiffe_id, ""])?;
            return Ok(issued);
        }
        // A response without a description is from a proxy.
        let error: Value = serde_json::from_slice(&body).unwrap_or_default();
        let why = error["error_description"].as_str();
        Err(Failure {
            is_final: why.is_some() && matches!(status.as_u16(), 400..=404 | 413),
            error: anyhow!("{url} returned {status}: {}", why.unwrap_or("check -url")),
        })
    }
}

fn certificates(text: &str) -> anyhow::Result<Vec<Vec<u8>>> {
    let found = pem::certificates(text.as_bytes())?;
    Ok(found.into_iter().map(|one| one.der).collect())
}

fn renewal_pause(seconds_left: i64) -> Duration {
    Duration::from_secs(seconds_left.max(0).unsigned_abs() / 2 + 1).min(RENEWAL_PAUSE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_pause_long_lifetime_is_at_most_half_an_hour() {
        for (left, pause) in [(-5, 1), (600, 301), (7_200, 1_800)] {
            assert_eq!(renewal_pause(left), Duration::from_secs(pause));
        }
    }
}
