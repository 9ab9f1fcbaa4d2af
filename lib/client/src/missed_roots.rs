//! Fetches the current roots for an agent that was offline while all roots that it knows were replaced.
//!
//! Servers retain their last server SVID below each root. The agent lists its roots in the TLS handshake,
//! and a server presents the SVID below one of them. That SVID, and its CAs, may have expired since. The
//! agent accepts them only if they were still valid when it received its own last SVID. So a stolen key
//! of an expired certificate is useless against agents that have renewed since the expiry. It is also
//! useless once the return window that the servers last reported has passed.
//!
//! The connection carries one request for the public bundle, and no credential.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chancery_identity::bundle::X509Authority;
use chancery_identity::x509_svid::read_validity;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};

use crate::attest::{get_bundle, own_bundle};
use crate::credentials::Svid;
use crate::servers::Servers;
use crate::tls::{Trust, client_config, verify_server};

/// Roots that one handshake lists at most.
const LISTED_MAX: usize = 128;
/// Length of an ALPN protocol name at most (RFC 7301 §3.1).
const PROTOCOL_BYTES_MAX: usize = 255;
/// An SVID that begins more seconds in the future was signed at a wrong date.
const AHEAD_MAX: i64 = 3_600;
/// Seconds for which an agent may have been offline if it has such an SVID, or if no server has reported its
/// return window.
const ASSUMED_OFFLINE: i64 = 30 * 86_400;

/// Returns the servers' roots (DER) if they differ from the `known` ones. `last` is the agent's last SVID.
///
/// Call it after any failed call. It does nothing unless a node has presented an unknown root since the
/// previous time. The call's error does not always show that, because another node may be down.
pub async fn fetch(servers: &Servers, known: Trust, last: &Svid) -> Option<Vec<Vec<u8>>> {
    // A server wrote this time, so a wrong clock of the host has not changed it.
    let (last_renewal, expiry) = read_validity(last.chain.first()?).ok()?;
    let window = servers.cluster().and_then(|cluster| cluster.return_within);
    let expired_for_max = expired_for_max(window, expiry.saturating_sub(last_renewal));
    fetch_within(servers, known, last_renewal, expired_for_max).await
}

/// As [`fetch`], for a host that has no SVID because its first attestation was interrupted. `since` is the
/// Unix second at which that began.
pub async fn fetch_since(servers: &Servers, known: Trust, since: i64) -> Option<Vec<Vec<u8>>> {
    fetch_within(servers, known, since, ASSUMED_OFFLINE).await
}

/// Seconds for which servers present an expired SVID. An agent's `window` begins when its own SVID, which has
/// this `lifetime`, expires.
fn expired_for_max(window: Option<u32>, lifetime: i64) -> i64 {
    match window {
        Some(0) => 0,
        window => window
            .map_or(ASSUMED_OFFLINE, i64::from)
            .saturating_add(lifetime),
    }
}

async fn fetch_within(
    servers: &Servers,
    known: Trust,
    since: i64,
    expired_for_max: i64,
) -> Option<Vec<Vec<u8>>> {
    if !servers.take_unknown_root_seen() {
        return None;
    }
    let roots = request(servers, &known, since, expired_for_max)
        .await
        .inspect_err(|error| tracing::warn!(%error, "cannot fetch the current roots"))
        .ok()
        .filter(|roots| *roots != known.roots)?;
    tracing::info!("received roots that were missed while offline");
    Some(roots)
}

/// The ALPN protocol name by which a client says that it trusts the root with this authority ID.
pub fn protocol(root_id: &str) -> Vec<u8> {
    format!("chancery-root-{root_id}").into_bytes()
}

async fn request(
    servers: &Servers,
    known: &Trust,
    last_renewal: i64,
    expired_for_max: i64,
) -> Result<Vec<Vec<u8>>, Box<dyn std::error::Error + Send + Sync>> {
    let mut config = client_config(Some(known.clone()), None)?;
    let verifier = ValidSince {
        trust: known.clone(),
        last_renewal,
        expired_for_max,
        algorithms: config.crypto_provider().signature_verification_algorithms,
    };
    config
        .dangerous()
        .set_certificate_verifier(Arc::new(verifier));
    config.alpn_protocols.extend(protocols(&known.roots));
    let servers = servers.as_nobody(Some(known.clone()))?;
    servers.set_tls(config);
    let bundle = servers.call(get_bundle).await?;
    Ok(own_bundle(&bundle, &known.trust_domain)?.roots())
}

/// A TLS configuration without a credential that accepts any server. After the handshake, the flag says whether the
/// server has a current or a retained SVID below one of the `known` roots.
pub(crate) fn config_for_any_server(
    known: Option<Trust>,
) -> Result<(rustls::ClientConfig, Arc<AtomicBool>), rustls::Error> {
    let mut config = client_config(None, None)?;
    let is_verified = Arc::new(AtomicBool::new(false));
    if let Some(trust) = known {
        let algorithms = config.crypto_provider().signature_verification_algorithms;
        config.alpn_protocols.extend(protocols(&trust.roots));
        let verifier = RecordResult {
            verifier: ValidSince {
                trust,
                last_renewal: 0,
                expired_for_max: ASSUMED_OFFLINE,
                algorithms,
            },
            is_verified: Arc::clone(&is_verified),
            algorithms,
        };
        config
            .dangerous()
            .set_certificate_verifier(Arc::new(verifier));
    }
    Ok((config, is_verified))
}

/// Accepts any server that has the key of its certificate, and records what `verifier` says.
#[derive(Debug)]
struct RecordResult {
    verifier: ValidSince,
    is_verified: Arc<AtomicBool>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for RecordResult {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let result = self
            .verifier
            .verify_server_cert(leaf, intermediates, name, ocsp, now);
        self.is_verified.store(result.is_ok(), Ordering::Relaxed);
        Ok(ServerCertVerified::assertion())
    }

    chancery_base::verify_handshake_signatures!();
}

fn protocols(roots: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let mut roots: Vec<_> = roots
        .iter()
        .filter_map(|der| X509Authority::new(der.clone(), false).ok())
        .collect();
    roots.sort_by_cached_key(|root| Reverse(root.not_after()));
    roots
        .iter()
        .map(|root| protocol(&root.authority_id()))
        .filter(|name| name.len() <= PROTOCOL_BYTES_MAX)
        .take(LISTED_MAX)
        .collect()
}

/// Accepts a server SVID whose whole chain was valid at some time since the agent's last renewal.
#[derive(Debug)]
struct ValidSince {
    trust: Trust,
    /// Unix seconds.
    last_renewal: i64,
    /// Seconds.
    expired_for_max: i64,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ValidSince {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let earliest = match self.last_renewal > now.saturating_add(AHEAD_MAX) {
            true => now - ASSUMED_OFFLINE,
            false => self.last_renewal,
        };
        let earliest = earliest.max(now.saturating_sub(self.expired_for_max));
        let first_valid = std::iter::once(leaf)
            .chain(intermediates)
            .filter_map(|der| read_validity(der).ok())
            .map(|(not_before, _)| not_before)
            .fold(earliest, i64::max);
        // That is in the future if the root was replaced while the servers' date was ahead.
        verify_server(&self.trust, leaf, intermediates, first_valid)
    }

    chancery_base::verify_handshake_signatures!();
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use chancery_identity::id::TrustDomain;
    use rcgen::{CertificateParams, CertifiedIssuer, KeyPair, SanType, date_time_ymd};

    use super::*;

    const SERVER: &str = "spiffe://example.org/spire/server";

    fn day(number: i64) -> i64 {
        date_time_ymd(2030, 1, 1).unix_timestamp() + (number - 1) * 86_400
    }

    /// A root that expires on day 20.
    fn root() -> CertifiedIssuer<'static, KeyPair> {
        let mut params = CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.not_after = date_time_ymd(2030, 1, 20);
        CertifiedIssuer::self_signed(
            params,
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        )
        .unwrap()
    }

    #[test]
    fn expired_for_max_is_zero_if_returns_are_off() {
        let limits = [Some(0), Some(600), None].map(|window| expired_for_max(window, 60));
        assert_eq!(limits, [0, 660, ASSUMED_OFFLINE + 60]);
    }

    #[test]
    fn verify_server_cert_accepts_only_a_server_that_was_valid_since_the_last_renewal() {
        let known = root();
        let unknown = root();
        for (case, issuer, id, valid, renewed, now, expected) in [
            ("valid at the renewal", &known, SERVER, 5..7, 6, 40, true),
            ("issued after it", &known, SERVER, 5..7, 2, 40, true),
            ("expired before it", &known, SERVER, 5..7, 8, 9, false),
            ("not valid yet", &known, SERVER, 5..7, 2, 4, true),
            ("renewed at a wrong date", &known, SERVER, 5..7, 15, 9, true),
            ("window has passed", &known, SERVER, 5..7, 6, 44, false),
            ("root expired first", &known, SERVER, 5..30, 21, 22, false),
            ("unknown root", &unknown, SERVER, 5..7, 6, 40, false),
            (
                "workload",
                &known,
                "spiffe://example.org/w",
                5..7,
                6,
                40,
                false,
            ),
        ] {
            let mut params = CertificateParams::default();
            params.subject_alt_names = vec![SanType::URI(id.try_into().unwrap())];
            params.not_before = date_time_ymd(2030, 1, valid.start);
            params.not_after = date_time_ymd(2030, 1, valid.end);
            let leaf = params
                .signed_by(
                    &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
                    issuer,
                )
                .unwrap();
            let verifier = ValidSince {
                trust: Trust {
                    trust_domain: TrustDomain::parse("example.org").unwrap(),
                    roots: vec![known.der().to_vec()],
                },
                last_renewal: day(renewed),
                expired_for_max: expired_for_max(Some(35 * 86_400), 3_600),
                algorithms: chancery_tls::default_provider().signature_verification_algorithms,
            };
            let now = UnixTime::since_unix_epoch(Duration::from_secs(day(now).unsigned_abs()));
            let name = ServerName::try_from("server").unwrap();
            let verified = verifier.verify_server_cert(leaf.der(), &[], &name, &[], now);
            assert_eq!(verified.is_ok(), expected, "{case}: {verified:?}");
        }
    }
}
