//! Requests to an identity provider, as a public OAuth client with PKCE (RFC 7636).

use std::path::Path;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_admin_client::error::CliError;
use chancery_api::chancery::access::v1::Provider;
use chancery_base::environment::random;
use chancery_base::printable;
use chancery_http_client::{Client, ErrorKind, Request};
use chancery_sign_in::discovery::{self, Discovery, FetchError};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use url::{Url, form_urlencoded};
use zeroize::Zeroizing;

use super::Tokens;

/// One login at a provider.
pub(super) struct OAuth<'a> {
    pub(super) provider: &'a Provider,
    pub(super) endpoints: Discovery,
    pub(super) client: Client,
    nonce: String,
    code_verifier: Zeroizing<String>,
}

/// An error response of OAuth (RFC 6749 §4.1.2.1 and §5.2).
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub(super) struct Refusal {
    pub(super) error: String,
    pub(super) error_description: Option<String>,
}

/// Why a request to the provider failed.
pub(super) enum Failure {
    Refused(Refusal),
    /// There was no response, or the provider is overloaded.
    Unavailable(String),
    /// The response cannot be used.
    Invalid(String),
}

impl<'a> OAuth<'a> {
    /// Fetches the provider's endpoints. The ID token will have `nonce`.
    pub(super) async fn discover(
        provider: &'a Provider,
        ca_file: Option<&Path>,
        nonce: String,
    ) -> Result<Self, CliError> {
        let client = discovery::http_client(ca_file).map_err(CliError::Message)?;
        let endpoints =
            Discovery::fetch(&client, &provider.issuer, provider.discovery_url.as_deref())
                .await
                .map_err(|why| {
                    let hint = match &why {
                        FetchError::Request(error) if matches!(error.kind, ErrorKind::Tls(_)) => {
                            "; -providerCAFile names the CA certificates of a provider"
                        }
                        _ => "",
                    };
                    CliError::Message(format!(
                        "cannot use the identity provider {}: {why}{hint}",
                        printable(&provider.name)
                    ))
                })?;
        Ok(Self {
            provider,
            endpoints,
            client,
            nonce,
            code_verifier: Zeroizing::new(random_text()),
        })
    }

    /// The parameters with which both flows begin.
    pub(super) fn authorization_parameters(&self) -> Vec<(&'static str, String)> {
        let others = self
            .provider
            .scopes
            .iter()
            .map(String::as_str)
            .filter(|scope| *scope != "openid");
        let scopes: Vec<&str> = ["openid"].into_iter().chain(others).collect();
        let challenge = URL_SAFE_NO_PAD.encode(digest(&SHA256, self.code_verifier.as_bytes()));
        vec![
            ("client_id", self.provider.audience.clone()),
            ("scope", scopes.join(" ")),
            ("nonce", self.nonce.clone()),
            ("code_challenge", challenge),
            ("code_challenge_method", "S256".to_owned()),
        ]
    }

    /// Exchanges a grant for an ID token. The cluster verifies the token.
    pub(super) async fn id_token(&self, grant: &[(&'static str, &str)]) -> Result<Tokens, Failure> {
        #[derive(Deserialize)]
        struct Body {
            access_token: Option<String>,
            id_token: Option<String>,
        }
        let invalid = |why: &str| Failure::Invalid(why.to_owned());
        let url = self
            .endpoints
            .token
            .as_ref()
            .ok_or_else(|| invalid("it has no token endpoint"))?
            .as_ref()
            .map_err(|why| invalid(why))?;
        let own = [
            ("client_id", &*self.provider.audience),
            ("code_verifier", &**self.code_verifier),
        ];
        let secret = self
            .provider
            .client_secret
            .as_deref()
            .map(|secret| ("client_secret", secret));
        let body: Body = self
            .post(url, &[grant, &own, secret.as_slice()].concat())
            .await?;
        let id = body.id_token.ok_or_else(|| {
            invalid("it returned no ID token; allow the scope `openid` for the client")
        })?;
        Ok(Tokens {
            id: id.into(),
            access: body.access_token.map(Zeroizing::new),
        })
    }

    /// Sends a form, and parses the response. No error contains the response.
    pub(super) async fn post<T: DeserializeOwned>(
        &self,
        url: &Url,
        form: &[(&str, impl AsRef<str>)],
    ) -> Result<T, Failure> {
        let body = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(form)
            .finish();
        let request = Request::post(url.clone(), body)
            .header("content-type", "application/x-www-form-urlencoded")
            .header("accept", "application/json");
        let response = self.client.send(request).await;
        let response = response.map_err(|error| Failure::Unavailable(error.to_string()))?;
        let status = response.status();
        if let Some(refusal) = refusal(response.body()) {
            return Err(Failure::Refused(refusal));
        }
        let why = format!("{url} returned HTTP status {status} without a valid OAuth response");
        match serde_json::from_slice(response.body()) {
            Ok(parsed) if status.is_success() => Ok(parsed),
            _ if status.is_server_error() => Err(Failure::Unavailable(why)),
            _ => Err(Failure::Invalid(why)),
        }
    }
}

impl From<Failure> for CliError {
    fn from(failure: Failure) -> Self {
        let why = match failure {
            Failure::Refused(Refusal {
                error,
                error_description: Some(description),
            }) => format!("{description:.500} ({error:.64})"),
            Failure::Refused(Refusal { error, .. }) => format!("{error:.64}"),
            Failure::Unavailable(why) | Failure::Invalid(why) => why,
        };
        CliError::Message(format!(
            "the sign-in failed at the identity provider: {}",
            printable(&why)
        ))
    }
}

/// The error in the body of a response, if it has one.
pub(super) fn refusal(body: &[u8]) -> Option<Refusal> {
    serde_json::from_slice(body).ok()
}

/// 256 random bits for a URL.
pub(super) fn random_text() -> String {
    URL_SAFE_NO_PAD.encode(random::<32>())
}
