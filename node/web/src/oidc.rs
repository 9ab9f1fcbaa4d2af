//! OIDC discovery (OpenID Connect Discovery 1.0 §4): the keys that verify JWT-SVIDs, for services
//! that accept OIDC tokens but do not know SPIFFE.

use http::Uri;
use http::uri::Scheme;
use serde::Serialize;

use crate::bundle::BundleDocument;
use crate::introspection;
use crate::key_set::KeySet;
use crate::site::{Answer, Document, Form, Found, Site};
use crate::swarms::SwarmIssuers;

/// Path of the discovery document, below the issuer.
pub const CONFIGURATION_PATH: &str = "/.well-known/openid-configuration";
/// Path of the metadata of an authorization server (RFC 8414 §3).
pub const METADATA_PATH: &str = "/.well-known/oauth-authorization-server";
/// Path of the key set, below the issuer.
pub const KEYS_PATH: &str = "/keys";

/// Seconds for which caches may use the key set. A new key is in it for at least 15 s before it
/// signs, so that no cache lacks it then.
pub(crate) const KEYS_MAX_AGE: u32 = 10;
/// The same for the discovery document, which changes only with the configuration.
pub(crate) const CONFIGURATION_MAX_AGE: u32 = 3_600;

/// Why a URL cannot be an issuer. The message follows the name of its key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IssuerError {
    /// It is not an HTTPS URL, or has a query or fragment (OpenID Connect Discovery §3).
    #[error("must be an HTTPS URL without query or fragment, like \"https://oidc.example.org\"")]
    Url,
}

/// The algorithms that every discovery document names. Without them, go-oidc accepts only RS256.
pub(crate) const ALGORITHMS: [&str; 3] = ["RS256", "ES256", "ES384"];

/// The issuer of JWT-SVIDs, and where its keys are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Discovery {
    issuer: String,
    host: String,
    path: String,
    jwks_uri: String,
}

#[derive(Serialize)]
struct Configuration<'a> {
    issuer: &'a str,
    jwks_uri: &'a str,
    // Required, but nobody logs in here.
    authorization_endpoint: &'a str,
    response_types_supported: [&'a str; 1],
    subject_types_supported: [&'a str; 1],
    id_token_signing_alg_values_supported: [&'a str; 3],
}

impl Discovery {
    /// Discovery of `issuer`, the exact `iss` claim. Without `jwks_uri` the keys are at `/keys`
    /// below it.
    ///
    /// # Errors
    /// [`IssuerError`].
    pub fn new(issuer: &str, jwks_uri: Option<&str>) -> Result<Self, IssuerError> {
        let url = https_url(issuer)?;
        let path = url.path().trim_end_matches('/').to_owned();
        let below = issuer.trim_end_matches('/');
        Ok(Self {
            jwks_uri: match jwks_uri {
                Some(uri) => https_url(uri).map(|_| uri.to_owned())?,
                None => format!("{below}{KEYS_PATH}"),
            },
            host: url.host().ok_or(IssuerError::Url)?.to_owned(),
            path,
            issuer: issuer.to_owned(),
        })
    }

    /// The `iss` claim.
    pub fn issuer(&self) -> &str {
        &self.issuer
    }

    /// Host name of the issuer.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The discovery document.
    pub fn configuration(&self) -> String {
        let document = Configuration {
            issuer: &self.issuer,
            jwks_uri: &self.jwks_uri,
            authorization_endpoint: "",
            response_types_supported: ["id_token"],
            subject_types_supported: ["public"],
            id_token_signing_alg_values_supported: ALGORITHMS,
        };
        serde_json::to_string_pretty(&document).expect("strings always have a JSON form")
    }
}

fn https_url(text: &str) -> Result<Uri, IssuerError> {
    let url: Uri = text.parse().map_err(|_| IssuerError::Url)?;
    let is_plain = url.scheme() == Some(&Scheme::HTTPS)
        && url.query().is_none()
        && !text.contains(['#', '@'])
        && url.host().is_some_and(|host| !host.is_empty());
    is_plain.then_some(url).ok_or(IssuerError::Url)
}

/// Serves the discovery document and the keys, below the issuer's path and, for a proxy that
/// removes that path, below `/`.
pub struct OidcSite {
    discovery: Discovery,
    configuration: Document,
    keys: BundleDocument,
    swarms: Option<SwarmIssuers>,
}

impl OidcSite {
    /// Serves the keys of `keys`.
    pub fn new(discovery: Discovery, keys: KeySet) -> Self {
        Self {
            configuration: Document::new(discovery.configuration(), CONFIGURATION_MAX_AGE),
            discovery,
            keys: BundleDocument::new(keys.bundle(), move |_| {
                Document::new(keys.current().to_json(), KEYS_MAX_AGE)
            }),
            swarms: None,
        }
    }

    /// Also serves the issuers of swarms.
    #[must_use]
    pub fn with_swarms(mut self, swarms: SwarmIssuers) -> Self {
        self.swarms = Some(swarms);
        self
    }

    fn introspected_issuer(&self, path: &str) -> Option<String> {
        let (swarms, mut pages) = (self.swarms.as_ref()?, self.pages(path).into_iter());
        pages.find_map(|page| swarms.introspected_issuer(page))
    }

    /// What a path may be below the issuer.
    pub fn pages<'a>(&self, path: &'a str) -> [&'a str; 2] {
        [
            path.strip_prefix(&*self.discovery.path).unwrap_or(path),
            path,
        ]
    }
}

#[tonic::async_trait]
impl Site for OidcSite {
    fn takes_form(&self, path: &str) -> bool {
        let endpoint = self.swarms.as_ref().and_then(SwarmIssuers::introspection);
        endpoint.is_some()
            && (self.pages(path).contains(&introspection::PATH)
                || self.introspected_issuer(path).is_some())
    }

    async fn submit(&self, form: &Form<'_>) -> Option<Answer> {
        let issuer = self.introspected_issuer(form.path);
        let endpoint = self.swarms.as_ref()?.introspection()?;
        Some(endpoint.answer(form, issuer.as_deref()))
    }

    fn find(&self, path: &str) -> Found {
        let pages = self.pages(path);
        // RFC 8414 §3.1 puts the well-known part before the issuer's path.
        if let (Some(swarms), Some(issuer)) = (&self.swarms, path.strip_prefix(METADATA_PATH)) {
            return swarms.find(&format!("{}{METADATA_PATH}", self.pages(issuer)[0]));
        }
        let is = |page: &str| pages.contains(&page);
        if is(CONFIGURATION_PATH) {
            return Found::Document(self.configuration.clone());
        }
        if !is(KEYS_PATH) {
            let swarms = self.swarms.iter();
            let mut found = swarms.flat_map(|swarms| pages.map(|page| swarms.find(page)));
            let found = found.find(|found| !matches!(found, Found::Missing));
            return found.unwrap_or(Found::Missing);
        }
        let (bundle, document) = self.keys.current();
        if bundle.jwt_authorities.is_empty() {
            return Found::Unavailable("the trust bundle has no JWT keys");
        }
        Found::Document(document)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::key_set::tests::key_set;

    #[test]
    fn new_accepts_only_https_urls() {
        let issuer = Discovery::new("https://a.example/b/", None).unwrap();
        assert_eq!(issuer.jwks_uri, "https://a.example/b/keys");
        assert!(issuer.configuration().contains("\"https://a.example/b/\""));
        let other = Discovery::new("https://a.example", Some("https://cdn.example/k")).unwrap();
        assert_eq!(
            (other.host(), &*other.jwks_uri),
            ("a.example", "https://cdn.example/k")
        );
        for wrong in [
            "",
            "a.example",
            "http://a.example",
            "https://",
            "https://a.example?b",
            "https://a.example/#b",
            "https://user@a.example",
        ] {
            assert_eq!(
                Discovery::new(wrong, None),
                Err(IssuerError::Url),
                "{wrong}"
            );
            let keys = Discovery::new("https://a.example", Some(wrong));
            assert_eq!(keys, Err(IssuerError::Url), "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn new_any_accepted_issuer_is_written_unchanged(issuer in "https://[a-z.:/0-9%@#?]{0,20}") {
            if let Ok(discovery) = Discovery::new(&issuer, None) {
                let written: serde_json::Value =
                    serde_json::from_str(&discovery.configuration()).unwrap();
                prop_assert_eq!(written["issuer"].as_str(), Some(&*issuer));
            }
        }
    }

    #[test]
    fn find_serves_issuer_path_and_root() {
        let discovery = Discovery::new("https://a.example/b", None).unwrap();
        let site = OidcSite::new(discovery, key_set(&[], false));
        for path in [
            "/b/.well-known/openid-configuration",
            "/.well-known/openid-configuration",
        ] {
            assert!(matches!(site.find(path), Found::Document(_)), "{path}");
        }
        // No JWT keys.
        assert!(matches!(site.find("/b/keys"), Found::Unavailable(_)));
        for path in ["/", "/b", "/bkeys", "/c/keys"] {
            assert!(matches!(site.find(path), Found::Missing), "{path}");
        }
    }
}
