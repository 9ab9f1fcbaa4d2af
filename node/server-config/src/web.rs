//! `[federation]` and `[oidc]`: the public HTTPS endpoints, and relationships with other trust
//! domains.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_oauth::Limits;
use chancery_tls::files::{CertificateFiles, is_for_host, untimely};
use chancery_web::acme::AcmeSettings;
use chancery_web::federation::relationship::endpoint;
use chancery_web::federation::{Profile, Relationship, Settings, check_web_roots};
use chancery_web::oidc::Discovery;
use serde::Deserialize;

use super::Problem;
use super::raw::RawDuration;

const BUNDLE: &str = "federation.bundle_endpoint";
const OIDC: &str = "oidc";
const TOKEN_RATE_PER_SOURCE: u32 = 1_000;
const TOKEN_RATE_PER_AGENT: u32 = 20;
const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
const FILE_SYNC_INTERVAL: Duration = Duration::from_secs(60);

/// Envoy's default.
const VERIFIER_CACHE: Duration = Duration::from_secs(600);
/// The certificate of a TCP port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServingCertificate {
    /// This node's server SVID.
    Svid,
    /// From files.
    Files(CertificateFiles),
    /// From an ACME server, one for the cluster.
    Acme(AcmeSettings),
}

/// The bundle endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BundleEndpoint {
    /// Address to listen on.
    pub address: SocketAddr,
    /// Its certificate.
    pub certificate: ServingCertificate,
    /// When clients fetch the bundle again.
    pub refresh_hint: Duration,
}

/// Where OIDC discovery is served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OidcListener {
    /// A TCP port with TLS.
    Tcp(SocketAddr, ServingCertificate),
    /// A Unix socket behind a proxy.
    Unix(PathBuf),
}

/// OIDC discovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Oidc {
    /// Where it is served.
    pub listener: OidcListener,
    /// The issuer and its keys.
    pub discovery: Discovery,
}

/// Both endpoints, and other trust domains.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Web {
    /// The bundle endpoint, if there is one.
    pub bundle: Option<BundleEndpoint>,
    /// OIDC discovery, if it is served.
    pub oidc: Option<Oidc>,
    /// URL of the key set, if it is not below the issuer.
    pub jwks_uri: Option<String>,
    /// How long relying parties may cache the key set.
    pub verifier_cache: Duration,
    /// Whether the key set has only this cluster's keys.
    pub own_keys_only: bool,
    /// Who may call token introspection, if it is served; anybody if the list is empty.
    pub introspection: Option<Vec<SpiffeId>>,
    /// The rate limits of the token endpoint, if it is served.
    pub token_endpoint: Option<Limits>,
    /// Most requests a second from one IP address with the tokens of platforms.
    pub platform_rate_per_source: u32,
    /// Other trust domains.
    pub federation: Settings,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum RawProfile {
    HttpsSpiffe,
    HttpsWeb,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawFederation {
    pub(super) federates_with: Vec<RawFederatesWith>,
    pub(super) web_ca_file: Option<PathBuf>,
    pub(super) bundle_endpoint: RawBundleEndpoint,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawFederatesWith {
    trust_domain: String,
    bundle_endpoint_url: String,
    bundle_endpoint_profile: RawProfile,
    endpoint_spiffe_id: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawBundleEndpoint {
    address: Option<SocketAddr>,
    refresh_hint: RawDuration,
    profile: RawProfile,
    #[serde(default)]
    acme: RawAcme,
    #[serde(default)]
    serving_cert_file: RawServingCertFile,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawOidc {
    address: Option<SocketAddr>,
    listen_socket_path: Option<PathBuf>,
    jwks_uri: Option<String>,
    own_keys_only: Option<bool>,
    verifier_cache: Option<RawDuration>,
    introspection: Option<bool>,
    introspection_callers: Option<Vec<String>>,
    token_endpoint: Option<bool>,
    token_rate_per_source: Option<u32>,
    token_rate_per_agent: Option<u32>,
    #[serde(default)]
    acme: RawAcme,
    #[serde(default)]
    serving_cert_file: RawServingCertFile,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawAcme {
    directory_url: Option<String>,
    domain_name: Option<String>,
    email: Option<String>,
    tos_accepted: Option<bool>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawServingCertFile {
    cert_file_path: Option<PathBuf>,
    key_file_path: Option<PathBuf>,
    file_sync_interval: Option<RawDuration>,
}

impl RawAcme {
    fn is_set(&self) -> bool {
        self.directory_url.is_some()
            || self.domain_name.is_some()
            || self.email.is_some()
            || self.tos_accepted.is_some()
    }
}

impl RawServingCertFile {
    fn is_set(&self) -> bool {
        self.cert_file_path.is_some()
            || self.key_file_path.is_some()
            || self.file_sync_interval.is_some()
    }
}

/// Checks both sections. `own` is the cluster's trust domain; `others` are the other listeners of
/// the server, with their keys.
pub(super) fn check(
    federation: RawFederation,
    oidc: RawOidc,
    own: Option<&TrustDomain>,
    jwt_issuer: Option<&str>,
    others: &[(&str, Option<SocketAddr>)],
    defaults: crate::Defaults,
    problems: &mut Vec<Problem>,
) -> Web {
    let addresses = [
        (
            "federation.bundle_endpoint.address",
            federation.bundle_endpoint.address,
        ),
        ("oidc.address", oidc.address),
    ];
    for (at, (path, address)) in addresses.iter().enumerate() {
        let mut taken = others.iter().chain(&addresses[..at]);
        let conflict = taken.find_map(|(other, taken)| {
            chancery_config::port_conflict((*address)?, other, (*taken)?)
        });
        problems.extend(conflict.map(|why| Problem::new(*path, why)));
    }
    let settings = Settings {
        federates_with: federates_with(federation.federates_with, own, problems),
        web_ca_file: federation.web_ca_file,
    };
    Web {
        federation: settings,
        bundle: bundle_endpoint(federation.bundle_endpoint, problems),
        jwks_uri: oidc.jwks_uri.clone(),
        verifier_cache: oidc
            .verifier_cache
            .as_ref()
            .map_or(VERIFIER_CACHE, |time| time.0),
        own_keys_only: oidc.own_keys_only.unwrap_or(defaults.own_keys_only()),
        introspection: introspection(&oidc, own, problems),
        platform_rate_per_source: oidc.token_rate_per_source.unwrap_or(TOKEN_RATE_PER_SOURCE),
        token_endpoint: token_endpoint(&oidc, problems),
        oidc: discovery(oidc, jwt_issuer, problems),
    }
}

fn introspection(
    raw: &RawOidc,
    own: Option<&TrustDomain>,
    problems: &mut Vec<Problem>,
) -> Option<Vec<SpiffeId>> {
    let mut report = |why: String| problems.push(Problem::new("oidc.introspection_callers", why));
    if raw
        .introspection_callers
        .as_ref()
        .is_some_and(Vec::is_empty)
    {
        report("is empty; name at least one SPIFFE ID, or remove the key to allow anybody".into());
    }
    let mut callers = Vec::new();
    for text in raw.introspection_callers.iter().flatten() {
        match SpiffeId::parse(text) {
            Ok(id) if own.is_none_or(|own| id.is_member_of(own)) => callers.push(id),
            Ok(_) => report(format!("{text:?} is not in this trust domain")),
            Err(error) => report(format!("{text:?}: {error}")),
        }
    }
    (raw.introspection == Some(true)).then_some(callers)
}

fn token_endpoint(raw: &RawOidc, problems: &mut Vec<Problem>) -> Option<Limits> {
    raw.token_endpoint.filter(|is_enabled| *is_enabled)?;
    if raw.address.is_none() && raw.listen_socket_path.is_none() {
        let why = "needs a listener; set oidc.address or oidc.listen_socket_path";
        problems.push(Problem::new("oidc.token_endpoint", why));
    }
    Some(Limits {
        per_source: raw.token_rate_per_source.unwrap_or(TOKEN_RATE_PER_SOURCE),
        per_agent: raw.token_rate_per_agent.unwrap_or(TOKEN_RATE_PER_AGENT),
    })
}

fn federates_with(
    raw: Vec<RawFederatesWith>,
    own: Option<&TrustDomain>,
    problems: &mut Vec<Problem>,
) -> Vec<Relationship> {
    let mut relationships: Vec<Relationship> = Vec::new();
    for (at, raw) in raw.into_iter().enumerate() {
        let mut report = |key: &str, why: String| {
            let why = format!("item {}: {key} {why}", at + 1);
            problems.push(Problem::new("federation.federates_with", why));
        };
        let trust_domain = match TrustDomain::parse_name_or_id(&raw.trust_domain) {
            Ok(name) if Some(&name) == own => {
                report("trust_domain", "is this cluster's own".to_owned());
                None
            }
            Ok(name) if relationships.iter().any(|r| r.trust_domain == name) => {
                report("trust_domain", "is there twice; remove one".to_owned());
                None
            }
            Ok(name) => Some(name),
            Err(error) => {
                report("trust_domain", error.to_string());
                None
            }
        };
        let url = endpoint(&raw.bundle_endpoint_url);
        if let Err(error) = &url {
            report("bundle_endpoint_url", error.to_string());
        }
        let profile = match (raw.bundle_endpoint_profile, &raw.endpoint_spiffe_id) {
            (RawProfile::HttpsWeb, None) => Some(Profile::HttpsWeb),
            (RawProfile::HttpsWeb, Some(_)) => {
                let why = "has no effect with the profile \"https_web\"; remove it";
                report("endpoint_spiffe_id", why.to_owned());
                None
            }
            (RawProfile::HttpsSpiffe, None) => {
                let why = "is required with the profile \"https_spiffe\"";
                report("endpoint_spiffe_id", why.to_owned());
                None
            }
            (RawProfile::HttpsSpiffe, Some(id)) => match SpiffeId::parse(id) {
                Ok(id) => Some(Profile::HttpsSpiffe(id)),
                Err(error) => {
                    report("endpoint_spiffe_id", error.to_string());
                    None
                }
            },
        };
        if let (Some(trust_domain), Ok(_), Some(profile)) = (trust_domain, url, profile) {
            relationships.push(Relationship {
                trust_domain,
                endpoint_url: raw.bundle_endpoint_url,
                profile,
            });
        }
    }
    relationships
}

fn bundle_endpoint(raw: RawBundleEndpoint, problems: &mut Vec<Problem>) -> Option<BundleEndpoint> {
    let address = raw.address?;
    let certificate = match raw.profile {
        RawProfile::HttpsSpiffe => {
            for (key, is_set) in [
                ("acme", raw.acme.is_set()),
                ("serving_cert_file", raw.serving_cert_file.is_set()),
            ] {
                if is_set {
                    let message = format!(
                        "has no effect while {BUNDLE}.profile is \"https_spiffe\": remove it or set {BUNDLE}.profile = \"https_web\""
                    );
                    problems.push(Problem::new(format!("{BUNDLE}.{key}"), message));
                }
            }
            Some(ServingCertificate::Svid)
        }
        RawProfile::HttpsWeb => {
            certificate(BUNDLE, raw.acme, raw.serving_cert_file, None, problems)
        }
    };
    Some(BundleEndpoint {
        address,
        certificate: certificate?,
        refresh_hint: raw.refresh_hint.0,
    })
}

fn discovery(raw: RawOidc, jwt_issuer: Option<&str>, problems: &mut Vec<Problem>) -> Option<Oidc> {
    let mut report = |key: &str, message: String| problems.push(Problem::new(key, message));
    if raw.address.is_none() && raw.listen_socket_path.is_none() {
        return None;
    }
    let Some(issuer) = jwt_issuer else {
        let why = "is required for OIDC discovery; set it to the URL at which relying parties find it, like \"https://oidc.example.org\"";
        report("issuance.jwt_issuer", why.to_owned());
        if raw.address.is_some() && !raw.acme.is_set() {
            // Reports a missing certificate in the same run.
            certificate(OIDC, raw.acme, raw.serving_cert_file, None, problems);
        }
        return None;
    };
    let discovery = match Discovery::new(issuer, None) {
        Err(error) => {
            report("issuance.jwt_issuer", error.to_string());
            return None;
        }
        Ok(_) => Discovery::new(issuer, raw.jwks_uri.as_deref())
            .map_err(|error| report("oidc.jwks_uri", error.to_string()))
            .ok()?,
    };
    let listener = match (raw.address, raw.listen_socket_path) {
        (Some(_), Some(_)) => {
            let why = "cannot be combined with oidc.address; remove one";
            report("oidc.listen_socket_path", why.to_owned());
            return None;
        }
        (None, Some(path)) => {
            for (key, is_set) in [
                ("oidc.acme", raw.acme.is_set()),
                ("oidc.serving_cert_file", raw.serving_cert_file.is_set()),
            ] {
                if is_set {
                    let why =
                        "has no effect with oidc.listen_socket_path, which has no TLS; remove it";
                    report(key, why.to_owned());
                }
            }
            if !path.is_absolute() {
                report(
                    "oidc.listen_socket_path",
                    "must be an absolute path".to_owned(),
                );
            }
            OidcListener::Unix(path)
        }
        (Some(address), None) => {
            let host = Some(discovery.host());
            let certificate = certificate(OIDC, raw.acme, raw.serving_cert_file, host, problems)?;
            OidcListener::Tcp(address, certificate)
        }
        (None, None) => return None,
    };
    Some(Oidc {
        listener,
        discovery,
    })
}

/// The certificate for the web. `host` is its domain if the section names none.
fn certificate(
    section: &str,
    acme: RawAcme,
    files: RawServingCertFile,
    host: Option<&str>,
    problems: &mut Vec<Problem>,
) -> Option<ServingCertificate> {
    let mut report = |key: &str, message: &str| {
        problems.push(Problem::new(format!("{section}.{key}"), message));
    };
    if acme.is_set() && files.is_set() {
        report(
            "acme",
            "cannot be combined with serving_cert_file; remove one",
        );
        return None;
    }
    if files.is_set() {
        let required = "is required with serving_cert_file";
        if files.cert_file_path.is_none() {
            report("serving_cert_file.cert_file_path", required);
        }
        if files.key_file_path.is_none() {
            report("serving_cert_file.key_file_path", required);
        }
        return Some(ServingCertificate::Files(CertificateFiles {
            certificate: files.cert_file_path?,
            key: files.key_file_path?,
            interval: files.file_sync_interval.map_or(FILE_SYNC_INTERVAL, |i| i.0),
        }));
    }
    if !acme.is_set() {
        report(
            "serving_cert_file.cert_file_path",
            "is required, with key_file_path; or set acme.domain_name and acme.tos_accepted to get a certificate by ACME",
        );
        return None;
    }
    let Some(domain) = acme.domain_name.as_deref().or(host) else {
        report("acme.domain_name", "is required with acme");
        return None;
    };
    let domain = domain.to_ascii_lowercase();
    if !is_domain(&domain) {
        report(
            "acme.domain_name",
            "must be a domain name, like \"spiffe.example.org\"",
        );
        return None;
    }
    Some(ServingCertificate::Acme(AcmeSettings {
        directory_url: acme
            .directory_url
            .unwrap_or_else(|| LETS_ENCRYPT.to_owned()),
        domain,
        email: acme.email,
        tos_accepted: acme.tos_accepted.unwrap_or(false),
    }))
}

/// RFC 1123 §2.1. ACME servers give certificates for names, not for addresses; and the name is that
/// of a file.
fn is_domain(name: &str) -> bool {
    let label = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || b == b'-')
    };
    name.len() <= 253
        && name.split('.').all(label)
        && !name
            .rsplit('.')
            .next()
            .is_some_and(|l| l.bytes().all(|b| b.is_ascii_digit()))
}

impl Web {
    /// Refresh hint of the bundle endpoint in seconds; 0 without one.
    pub fn refresh_hint(&self) -> u32 {
        self.bundle.as_ref().map_or(0, |endpoint| {
            u32::try_from(endpoint.refresh_hint.as_secs()).unwrap_or(u32::MAX)
        })
    }

    /// Seconds for which OIDC verifiers cache the keys; 0 without a listener.
    pub fn key_cache_seconds(&self) -> u32 {
        let seconds = u32::try_from(self.verifier_cache.as_secs()).unwrap_or(u32::MAX);
        self.oidc.as_ref().map_or(0, |_| seconds)
    }

    /// The certificates of all TCP ports, with the section that each is from.
    fn certificates(&self) -> impl Iterator<Item = (&'static str, &ServingCertificate)> {
        let bundle = self.bundle.as_ref().map(|e| (BUNDLE, &e.certificate));
        let oidc = self.oidc.as_ref().and_then(|oidc| match &oidc.listener {
            OidcListener::Tcp(_, certificate) => Some((OIDC, certificate)),
            OidcListener::Unix(_) => None,
        });
        bundle.into_iter().chain(oidc)
    }

    /// What the endpoints get by ACME, each domain once.
    pub fn acme(&self) -> Vec<AcmeSettings> {
        let mut domains: Vec<AcmeSettings> = Vec::new();
        for (_, certificate) in self.certificates() {
            if let ServingCertificate::Acme(settings) = certificate
                && !domains.iter().any(|known| known.domain == settings.domain)
            {
                domains.push(settings.clone());
            }
        }
        domains
    }

    /// Problems of the certificate files.
    pub(super) fn check_files(&self) -> Vec<Problem> {
        let problem = |(section, certificate): (&str, &ServingCertificate)| {
            let ServingCertificate::Files(files) = certificate else {
                return None;
            };
            let error = files.read().err()?;
            Some(Problem::new(
                format!("{section}.serving_cert_file"),
                error.to_string(),
            ))
        };
        self.certificates().filter_map(problem).collect()
    }

    /// Problems that a server starts with: certificates that clients refuse at `now` (Unix seconds),
    /// and missing CA certificates.
    pub(super) fn check_certificates(&self, now: i64) -> Vec<Problem> {
        let mut problems = Vec::new();
        for (section, certificate) in self.certificates() {
            let (key, why) = match certificate {
                ServingCertificate::Files(files) => {
                    let why = files.read().ok().and_then(|read| untimely(&read, now));
                    let why = why.map(|why| format!("{}: {why}", files.certificate.display()));
                    ("serving_cert_file", why)
                }
                ServingCertificate::Acme(_) => ("acme", check_web_roots(None).err()),
                ServingCertificate::Svid => continue,
            };
            problems.extend(why.map(|why| Problem::new(format!("{section}.{key}"), why)));
        }
        let file = self.federation.web_ca_file.as_deref();
        let mut configured = self.federation.federates_with.iter();
        if (file.is_some() || configured.any(|with| with.profile == Profile::HttpsWeb))
            && let Err(why) = check_web_roots(file)
        {
            problems.push(Problem::new("federation.web_ca_file", why));
        }
        problems
    }

    /// A certificate for another host than the issuer's. That is right only behind a proxy.
    pub fn warning(&self) -> Option<Problem> {
        let oidc = self.oidc.as_ref()?;
        let OidcListener::Tcp(_, ServingCertificate::Files(files)) = &oidc.listener else {
            return None;
        };
        let host = oidc.discovery.host();
        (!is_for_host(&files.read().ok()?, host)).then(|| {
            let why = format!(
                "{}: the certificate is not valid for {host}, the host of issuance.jwt_issuer; clients \
                 refuse it, unless a proxy presents another one",
                files.certificate.display()
            );
            Problem::new(format!("{OIDC}.serving_cert_file"), why)
        })
    }
}
