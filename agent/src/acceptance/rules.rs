//! What a new SVID must have: the entry's SPIFFE ID, the requested key, a lifetime that includes the
//! present, and a signature that leads to the agent's bundle.
//!
//! Subjects, DNS names, extensions and audiences are not checked: CredentialComposer plugins may change them.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use chancery_client::credentials::Svid;
use chancery_client::seen::EntryVersion;
use chancery_identity::bundle::{Bundle, JwtAuthority};
use chancery_identity::csr::Csr;
use chancery_identity::jws::Unverified;
use chancery_identity::key::PublicKey;
use chancery_identity::pki::{self, Origin};
use chancery_identity::{jwt_svid, wit_svid, x509_svid};

use super::ServerClock;
use crate::clock::CLOCK_WITHIN;
use crate::entry::Entry;
use crate::workload::unverified_jwt::UnverifiedJwt;

/// Why workloads must not receive an SVID.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Flaw {
    #[error("the server returned an invalid SVID: {0}")]
    Invalid(String),
    /// Workloads see the message, so it does not name the other identity.
    #[error("the server signed another version of the entry than this agent has")]
    OtherVersion,
    #[error("the server returned an SVID for another key")]
    OtherKey,
    #[error("the authority that signed the SVID is not in the agent's trust bundle")]
    UnknownAuthority,
    #[error("the SVID expired before it arrived; check the clock of this host and of the server")]
    Expired,
    #[error("the SVID is not valid yet; check the clock of this host and of the server")]
    NotYetValid,
}

/// The times, in Unix seconds, with which lifetimes are compared.
#[derive(Debug, Clone)]
pub(crate) struct Clock {
    now: i64,
    latest_start: i64,
    servers: Arc<ServerClock>,
    /// Earlier responses to the same call that were not valid yet, or had expired.
    rejections: u32,
}

impl Clock {
    /// If the agent's own SVID arrived before its start, this host's clock may be behind by that much.
    /// Other SVIDs may then start as much later, unless a node agrees with the host.
    pub(crate) fn new(now: i64, own: &Svid, servers: &Arc<ServerClock>, rejections: u32) -> Self {
        let validity = own
            .chain
            .first()
            .and_then(|der| x509_svid::read_validity(der).ok());
        let behind = validity.map_or(0, |(start, _)| start.saturating_sub(own.issued_at.min(now)));
        Self {
            now,
            latest_start: (now + CLOCK_WITHIN).saturating_add(behind.max(0)),
            servers: Arc::clone(servers),
            rejections,
        }
    }

    fn check(&self, start: i64, end: i64) -> Result<(), Flaw> {
        require(self.now < end, Flaw::Expired)?;
        self.check_start(start, self.latest_start)
    }

    /// Tokens live for minutes, so they are also accepted if only the host's clock says that they have expired.
    fn check_token(&self, start: i64, end: i64) -> Result<(), Flaw> {
        let is_unexpired = self
            .servers
            .is_unexpired(&(start..end), self.now, self.rejections);
        require(is_unexpired, Flaw::Expired)?;
        self.check_start(start, self.latest_start)
    }

    fn check_start(&self, start: i64, latest: i64) -> Result<(), Flaw> {
        let is_valid = self.servers.is_on_time(start, self.now)
            || start <= latest && self.servers.is_host_behind(self.rejections);
        require(is_valid, Flaw::NotYetValid)
    }
}

/// The checks for the SVIDs of one entry.
pub(crate) struct Rules<'a> {
    /// The version for which the agent has requested the SVID.
    pub(crate) entry: &'a Arc<Entry>,
    pub(super) bundle: &'a Bundle,
    pub(super) clock: Clock,
}

impl<'a> Rules<'a> {
    /// Checks an X.509-SVID for `key` (PKIX DER). `version` is the entry's, if the server has named it:
    /// another version may have the same SPIFFE ID, but the DNS names of other workloads.
    pub(crate) fn x509(
        &self,
        chain: &[Vec<u8>],
        key: &[u8],
        version: Option<EntryVersion>,
    ) -> Result<Origin<'a>, Flaw> {
        let leaf = chain.first().ok_or_else(|| invalid("no certificate"))?;
        let facts = x509_svid::read_svid(leaf).map_err(invalid)?;
        self.check_id(facts.id.as_str())?;
        let is_requested = version.is_none_or(|version| version == self.entry.version());
        require(is_requested, Flaw::OtherVersion)?;
        require(facts.public_key.spki_der() == key, Flaw::OtherKey)?;
        let origin =
            pki::origin(chain, &self.bundle.x509_authorities).ok_or(Flaw::UnknownAuthority)?;
        self.clock.check(facts.not_before, origin.not_after)?;
        Ok(origin)
    }

    /// Checks a JWT-SVID, and returns when it expires.
    pub(crate) fn jwt(&self, token: &str) -> Result<i64, Flaw> {
        let read = UnverifiedJwt::read(token);
        let key_id = read.key_id.ok_or_else(|| invalid("no key ID"))?;
        let key = key_of(&self.bundle.jwt_authorities, &key_id)?;
        let keys = BTreeMap::from([(key_id, key.clone())]);
        let audience = read.audience.iter().max().map_or("", String::as_str);
        // At its own end, because the lifetime is checked below with less leeway.
        let at = read.expires_at.unwrap_or(self.clock.now);
        let valid = jwt_svid::validate(token, &keys, &self.bundle.trust_domain, audience, at)
            .map_err(invalid)?;
        self.check_id(valid.id.as_str())?;
        let time = |claim| valid.claims.get(claim)?.as_i64();
        let start = time("iat").max(time("nbf")).unwrap_or(0);
        self.clock.check_token(start, valid.expires_at)?;
        Ok(valid.expires_at)
    }

    /// Checks a WIT-SVID for `key`, and returns when it is valid.
    pub(crate) fn wit(&self, token: &str, key: &PublicKey) -> Result<std::ops::Range<i64>, Flaw> {
        let token = Unverified::parse(token).map_err(invalid)?;
        let authority = key_of(&self.bundle.wit_authorities, token.kid())?;
        // The lifetime is checked below.
        let claims =
            wit_svid::validate(&token, authority, &self.bundle.trust_domain, 0).map_err(invalid)?;
        self.check_id(claims.subject.as_str())?;
        require(claims.confirmation.key() == key, Flaw::OtherKey)?;
        self.clock
            .check_token(claims.issued_at, claims.expires_at)?;
        Ok(claims.issued_at..claims.expires_at)
    }

    fn check_id(&self, spiffe_id: &str) -> Result<(), Flaw> {
        require(spiffe_id == self.entry.spiffe_id, Flaw::OtherVersion)
    }
}

/// Checks the renewal of the agent's `own` SVID for the request `csr`. Its issuer needs no check: only
/// servers verify it, and a quorum has just recorded it.
pub(crate) fn check_renewal(
    own: &Svid,
    csr: &[u8],
    chain: &[Vec<u8>],
    clock: &Clock,
) -> Result<(), Flaw> {
    let leaf = chain.first().ok_or_else(|| invalid("no certificate"))?;
    let facts = x509_svid::read_svid(leaf).map_err(invalid)?;
    require(
        facts.id.as_str() == own.id,
        invalid("it has another SPIFFE ID"),
    )?;
    let request = Csr::parse(csr).map_err(invalid)?;
    require(facts.public_key == *request.public_key(), Flaw::OtherKey)?;
    // If both seem expired, this host's clock is ahead, and servers accept the new one for longer.
    require(
        clock.now < facts.not_after || own.has_expired(clock.now),
        Flaw::Expired,
    )?;
    // Nodes with the right time would refuse an SVID from one that is ahead.
    clock.check_start(facts.not_before, i64::MAX)
}

fn key_of<'a>(authorities: &'a [JwtAuthority], key_id: &str) -> Result<&'a PublicKey, Flaw> {
    let authority = authorities.iter().find(|key| key.kid() == key_id);
    Ok(authority.ok_or(Flaw::UnknownAuthority)?.public_key())
}

fn require(holds: bool, flaw: Flaw) -> Result<(), Flaw> {
    holds.then_some(()).ok_or(flaw)
}

fn invalid(why: impl Display) -> Flaw {
    Flaw::Invalid(why.to_string())
}
