//! Creates Workload Proof Tokens (draft-ietf-wimse-wpt-02) for programs that cannot sign them.

use std::collections::BTreeSet;
use std::sync::Arc;

use chancery_api::chancery::workload::v1 as api;
use chancery_base::environment;
use chancery_identity::wpt::{TTL_SECONDS, TTL_SECONDS_MAX};
use tonic::Status;
use tonic::body::Body;
use url::Url;

use super::attest::Attestation;
use super::grpc::{self, Methods};
use super::messages::{Refusal, StreamKind};
use super::wit::{Lookup, WitSvid};
use super::workloads::{Workload, Workloads, check_requested_id};

pub(super) const SERVICE: &str = "chancery.workload.v1.ProofTokens";
const CREATE_PROOF_TOKEN: &str = "/chancery.workload.v1.ProofTokens/CreateProofToken";

/// Longest audience.
const AUDIENCE_BYTES_MAX: usize = 2 << 10;

/// Checks that `audience` is the URL of a request without query and fragment (WPT §2).
///
/// # Errors
/// What is wrong with it.
pub fn check_audience(audience: &str) -> Result<(), String> {
    if audience.is_empty() {
        return Err("audience must be specified".into());
    }
    if audience.len() > AUDIENCE_BYTES_MAX {
        return Err(format!(
            "audience is longer than {AUDIENCE_BYTES_MAX} bytes"
        ));
    }
    // `Url` repairs such characters, but the token has the audience as it is.
    if !audience.bytes().all(|c| c.is_ascii_graphic() && c != b'\\') {
        return Err(
            "audience has a space or another character that URLs cannot have; percent-encode it"
                .into(),
        );
    }
    if audience.contains(['?', '#']) {
        return Err("audience has a query or fragment; remove it".into());
    }
    let authority = |url: &Url| {
        let rest = audience.get(url.scheme().len()..)?.strip_prefix("://")?;
        rest.split('/').next().filter(|part| !part.is_empty())
    };
    match Url::parse(audience).ok().as_ref().and_then(authority) {
        Some(authority) if authority.contains('@') => {
            Err("audience has a user name or password; remove it".into())
        }
        Some(_) => Ok(()),
        None => Err("audience must be an absolute URL, such as https://example.org/path".into()),
    }
}

/// The service `ProofTokens`.
pub(super) struct ProofTokens(pub(super) Arc<Workloads>);

impl Methods for ProofTokens {
    const NAME: &'static str = SERVICE;

    async fn call(
        self: Arc<Self>,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, Status> {
        match request.uri().path() {
            CREATE_PROOF_TOKEN if self.0.settings.enable_proof_tokens => self.create(request).await,
            CREATE_PROOF_TOKEN => Err(Status::unimplemented(
                "proof tokens are disabled; set enable_proof_tokens in the agent's configuration",
            )),
            path => Err(grpc::unknown_method(path)),
        }
    }
}

impl ProofTokens {
    async fn create(&self, request: http::Request<Body>) -> Result<http::Response<Body>, Status> {
        let read = self.0.read::<api::CreateProofTokenRequest>(request);
        let (workload, request) = read.await?;
        let rate = self.0.settings.limits.rates.create_proof_token;
        let selectors = &workload.attestation.selectors;
        let limiter = &self.0.rate_limiter;
        limiter.check(CREATE_PROOF_TOKEN, rate, selectors)?;
        check_audience(&request.audience).map_err(Status::invalid_argument)?;
        check_requested_id(&request.spiffe_id)?;
        let ttl = match i64::from(request.ttl) {
            0 => TTL_SECONDS,
            ttl if ttl <= TTL_SECONDS_MAX => ttl,
            _ => {
                let why = format!("ttl must be at most {TTL_SECONDS_MAX} seconds");
                return Err(Status::invalid_argument(why));
            }
        };
        let (spiffe_id, svid) = self
            .wit_svid(&workload.attestation, request.spiffe_id)
            .await?;
        // Signing takes a while.
        Workload::check(&workload.caller)?;
        let expires_at = svid.expires_at.min(environment::now() + ttl);
        let proof_token = svid.key.prove(&svid.token, &request.audience, expires_at);
        Ok(grpc::unary_response(&api::CreateProofTokenResponse {
            spiffe_id,
            wit_svid: svid.token.clone(),
            proof_token: proof_token.map_err(|error| Status::internal(error.to_string()))?,
            expires_at,
        }))
    }

    /// The SPIFFE ID and WIT-SVID of a workload's first identity, or of the requested one.
    async fn wit_svid(
        &self,
        attestation: &Attestation,
        requested_id: String,
    ) -> Result<(String, Arc<WitSvid>), Status> {
        let (cache, kind) = (&self.0.wit_svids, StreamKind::WitSvids(requested_id));
        let selectors = &self
            .0
            .settled_selectors(&kind, attestation.clone(), "")
            .await?;
        let (mut changes, mut snapshots) = (cache.changes(), self.0.latest.snapshots());
        let mut _wanted = None;
        loop {
            let index = self.0.index()?;
            let identities = kind.identities(&index, selectors);
            let entry = &identities.first().ok_or_else(Refusal::no_identity)?.entry;
            match cache.get(entry, &index.snapshot.bundle, environment::now()) {
                Lookup::Valid(svid) => return Ok((entry.spiffe_id.clone(), svid)),
                Lookup::Failed(refusal) => return Err(refusal.into()),
                Lookup::Pending => {
                    _wanted = Some(cache.demand.hold(BTreeSet::from([entry.id.clone()])));
                }
            }
            let changed = tokio::select! {
                changed = changes.changed() => changed,
                changed = snapshots.changed() => changed,
            };
            changed.map_err(|_| Status::unavailable("the agent is stopping"))?;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn check_audience_of_a_request_url_succeeds() {
        for audience in [
            "https://example.org",
            "http://[::1]:8080/a%20b/c@d",
            "spiffe://example.org/spire/server",
        ] {
            assert_eq!(check_audience(audience), Ok(()), "{audience}");
        }
    }

    #[test]
    fn check_audience_of_other_text_names_the_cause() {
        let long = format!("https://example.org/{}", "a".repeat(AUDIENCE_BYTES_MAX));
        for (audience, cause) in [
            ("", "must be specified"),
            (&long, "longer than 2048 bytes"),
            ("https://example.org/a b", "percent-encode"),
            ("https://example.org/\n", "percent-encode"),
            ("https://example.org/?", "query or fragment"),
            ("https://example.org/#a", "query or fragment"),
            ("https://me:secret@example.org/", "user name"),
            ("/path", "absolute URL"),
            ("localhost:8080/path", "absolute URL"),
            ("https:example.org", "absolute URL"),
            ("https:///path", "absolute URL"),
        ] {
            let error = check_audience(audience).expect_err(audience);
            assert!(error.contains(cause), "{audience}: {error}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn check_audience_accepts_only_urls_without_query_fragment_and_user(
            audience in "(https://|a:|)[a-c/:@?#. é]{0,8}",
        ) {
            if check_audience(&audience).is_ok() {
                let url = Url::parse(&audience).expect("a URL");
                prop_assert!(url.has_host() && url.username().is_empty());
                prop_assert_eq!((url.query(), url.fragment(), url.password()), (None, None, None));
            }
        }
    }
}
