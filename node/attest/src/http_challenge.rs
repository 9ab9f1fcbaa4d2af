//! `http_challenge`: a node proves its DNS name by serving a nonce over HTTP under that name.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE;
use bytes::Bytes;
use chancery_base::environment;
use chancery_client::attest::http_challenge::{Challenge, NAME, Payload, is_agent_name, path};
use chancery_http_client::{Client, Request, Route};
use chancery_identity::id::{SpiffeId, TrustDomain};
use regex::Regex;
use tokio::net::lookup_host;
use tokio::sync::Semaphore;
use url::Url;

use crate::evidence::{Context as _, attestation, challenge, denied, internal, invalid, json};
use crate::{AttestError, Attestation, Challenger, Node, NodeAttestor};

/// Any user of a host may listen on ports from this one.
pub const FIRST_USER_PORT: u16 = 1024;
const LIMIT: Duration = Duration::from_secs(10);
const PAGE_BYTES_MAX: usize = 4096;
/// Requests to nodes at a time. Any client of the agent port can cause one.
const CONCURRENT_MAX: usize = 64;

/// The configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// A name must match one of them somewhere; empty: any name.
    pub allowed_dns_patterns: Vec<Pattern>,
    /// The only port that nodes may name.
    pub required_port: Option<u16>,
    /// Whether nodes may name a port from [`FIRST_USER_PORT`].
    pub allow_non_root_ports: bool,
    /// Whether a name attests only once.
    pub tofu: bool,
}

/// A regular expression.
#[derive(Clone, Debug)]
pub struct Pattern(Regex);

impl Pattern {
    /// Compiles it. `*` alone, which is no regular expression, matches any name.
    ///
    /// # Errors
    /// It is invalid.
    pub fn parse(text: &str) -> Result<Self, String> {
        Regex::new(if text == "*" { "" } else { text })
            .map(Self)
            .map_err(|_| format!("{text:?} is not a valid regular expression"))
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.0.as_str() == other.0.as_str()
    }
}

impl Eq for Pattern {}

/// The node attestor.
pub struct HttpChallenge {
    trust_domain: TrustDomain,
    settings: Settings,
    permits: Semaphore,
}

impl HttpChallenge {
    /// Creates the attestor.
    pub fn new(trust_domain: TrustDomain, settings: Settings) -> Self {
        Self {
            trust_domain,
            settings,
            permits: Semaphore::new(CONCURRENT_MAX),
        }
    }

    fn check(&self, claim: &Payload) -> Result<(), AttestError> {
        let (settings, port) = (&self.settings, claim.port);
        if settings
            .required_port
            .is_some_and(|required| i64::from(required) != port)
        {
            return Err(invalid(format!(
                "port {port} is not allowed to be used by this server"
            )));
        }
        if !settings.allow_non_root_ports && port >= FIRST_USER_PORT.into() {
            return Err(invalid(format!("port {port} is not allowed to be >= 1024")));
        }
        if !is_agent_name(&claim.agentname) {
            return Err(invalid("agent name is not valid"));
        }
        if claim
            .hostname
            .trim_end_matches('.')
            .eq_ignore_ascii_case("localhost")
        {
            return Err(denied("you can not use localhost as a hostname"));
        }
        let patterns = &settings.allowed_dns_patterns;
        if !patterns.is_empty()
            && !patterns
                .iter()
                .any(|pattern| pattern.0.is_match(&claim.hostname))
        {
            return Err(denied("the requested hostname is not allowed to connect"));
        }
        Ok(())
    }

    /// Requests the page. Uses no proxy, and follows no redirect.
    async fn fetch(&self, claim: &Payload, port: u16) -> Result<Bytes, String> {
        let _permit = self.permits.acquire().await;
        let host = claim.hostname.as_str();
        let addresses = lookup_host((host, port))
            .await
            .map_err(|e| format!("cannot resolve {host}: {e}"))?;
        let addresses: Vec<SocketAddr> = addresses
            .filter(|address| !is_link_local(address.ip()))
            .collect();
        if addresses.is_empty() {
            return Err(format!("{host} has only link-local addresses"));
        }
        let url = Url::parse(&format!("http://{host}:{port}{}", path(&claim.agentname)));
        let url = url.map_err(|error| format!("invalid hostname: {error}"))?;
        // One attempt, because an unknown caller chose the address.
        let client = Client::builder().route(Route::Addresses(addresses));
        let client = client.attempts(1).bytes_max(PAGE_BYTES_MAX).build();
        let request = Request::get(url).header("host", &format!("{host}:{port}"));
        let response = client.send(request).await.map_err(|e| e.to_string())?;
        match response.status().is_redirection() {
            true => Err("http redirects are disabled".into()),
            false => Ok(response.into_body()),
        }
    }
}

#[async_trait]
impl NodeAttestor for HttpChallenge {
    fn name(&self) -> &'static str {
        NAME
    }

    fn trusts_first_use(&self) -> bool {
        self.settings.tofu
    }

    async fn attest(
        &self,
        payload: Vec<u8>,
        _: Node,
        challenger: &mut dyn Challenger,
    ) -> Result<Attestation, AttestError> {
        let claim: Payload = json(&payload).or_invalid("failed to unmarshal data")?;
        self.check(&claim)?;
        let failed = |why: &str| denied(format!("challenge verification failed: {why}"));
        let port = port_of(&claim).map_err(failed)?;
        // Before the request, so that the name has only letters, digits, dots, hyphens and underscores.
        let id = SpiffeId::agent(&self.trust_domain, &format!("/{NAME}/{}", claim.hostname));
        let id = id.map_err(|why| internal(format!("failed to make spiffe id: {why}")))?;

        let nonce = URL_SAFE.encode(environment::random::<32>());
        challenge(
            challenger,
            &Challenge {
                nonce: nonce.clone(),
            },
        )
        .await?;
        let page = tokio::time::timeout(LIMIT, self.fetch(&claim, port)).await;
        let page = page.unwrap_or_else(|_| Err(format!("no answer within {LIMIT:?}")));
        if page.map_err(|why| failed(&why))?.trim_ascii() != nonce.as_bytes() {
            return Err(failed("expected nonce was not found in HTTP response"));
        }
        let selectors = vec![format!("hostname:{}", claim.hostname)];
        Ok(attestation(NAME, id, selectors, !self.settings.tofu))
    }
}

fn port_of(claim: &Payload) -> Result<u16, &'static str> {
    match claim.hostname.as_str() {
        "" => Err("hostname must be set"),
        name if name.contains('/') => Err("hostname can not contain a slash"),
        name if name.contains(':') => Err("hostname can not contain a colon"),
        _ => u16::try_from(claim.port)
            .ok()
            .filter(|port| *port > 0)
            .ok_or("port is invalid"),
    }
}

/// The metadata services of clouds have such addresses.
fn is_link_local(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_link_local_covers_both_families_and_mapped_addresses() {
        let check = |text: &str| is_link_local(text.parse().expect("an address"));
        assert!(check("169.254.0.1") && check("::ffff:169.254.0.1") && check("fe80::1"));
        assert!(!check("192.0.2.1") && !check("2001:db8::1"));
    }
}
