//! The issuer of each swarm: its URL, its discovery document and its keys.
//!
//! A swarm has an issuer of its own, so that an authorization server can trust one swarm and not
//! another. The key sets have only this cluster's authorities, not those of other clusters of the
//! trust domain.

use std::sync::{Arc, Mutex, PoisonError};

use chancery_cluster::state_handle::StateHandle;
use chancery_identity::bundle::{JwtAuthority, oidc_jwks};
use chancery_identity::key::PublicKey;
use chancery_raft_store::Directory;
use chancery_raft_store::model::{Authority, AuthorityKind, AuthorityStatus};
use serde_json::json;

use crate::introspection;
use crate::oidc::{CONFIGURATION_MAX_AGE, CONFIGURATION_PATH, Discovery, KEYS_MAX_AGE, KEYS_PATH};
use crate::site::{Document, Found};

/// Path of the swarms' issuers, below the issuer of JWT-SVIDs.
const SWARMS_PATH: &str = "/swarms/";

/// Path of the keys of WIT-SVIDs, below a swarm's issuer. They are not at `jwks_uri`, because a
/// WIT-SVID must never pass as a bearer token.
const WIT_KEYS_PATH: &str = "/wit-keys";

/// The issuers of all swarms. Cheap to clone.
#[derive(Clone)]
pub struct SwarmIssuers {
    state: StateHandle,
    /// The issuer of JWT-SVIDs without a final slash, if it is an HTTPS URL.
    base: Option<Arc<str>>,
    has_introspection: bool,
    wag_keys: CachedKeys,
    wit_keys: CachedKeys,
}

/// A key set with the authorities that it was made from.
type CachedKeys = Arc<Mutex<Option<(Vec<Arc<Authority>>, Document)>>>;

impl SwarmIssuers {
    /// Issuers below `jwt_issuer`. Swarms have none unless that is an HTTPS URL.
    pub fn new(state: StateHandle, jwt_issuer: Option<&str>, has_introspection: bool) -> Self {
        let base = jwt_issuer.filter(|issuer| Discovery::new(issuer, None).is_ok());
        Self {
            state,
            base: base.map(|issuer| issuer.trim_end_matches('/').into()),
            has_introspection,
            wag_keys: CachedKeys::default(),
            wit_keys: CachedKeys::default(),
        }
    }

    /// The `iss` claim of a swarm's WIT-SVIDs and WAGs.
    pub fn issuer(&self, swarm: &str) -> Option<String> {
        Some(self.issuer_prefix()? + swarm)
    }

    /// What the issuers of all swarms begin with. The swarm's name follows.
    pub fn issuer_prefix(&self) -> Option<String> {
        Some(format!("{}{SWARMS_PATH}", self.base.as_ref()?))
    }

    /// The discovery document of a swarm.
    pub fn configuration(&self, swarm: &str) -> Option<String> {
        let (base, issuer) = (self.base.as_ref()?, self.issuer(swarm)?);
        let mut document = json!({
            "jwks_uri": format!("{issuer}{KEYS_PATH}"),
            "wit_jwks_uri": format!("{issuer}{WIT_KEYS_PATH}"),
            "issuer": issuer,
            // Required, but nobody logs in here.
            "authorization_endpoint": "",
            "response_types_supported": ["id_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": ["RS256", "ES256", "ES384"],
        });
        if self.has_introspection {
            document["introspection_endpoint"] = format!("{base}{}", introspection::PATH).into();
        }
        Some(format!("{document:#}"))
    }

    /// The key set that verifies WAGs.
    pub fn wag_keys(&self) -> Document {
        self.keys(AuthorityKind::Wag, &self.wag_keys)
    }

    /// The key set that verifies WIT-SVIDs.
    pub fn wit_keys(&self) -> Document {
        self.keys(AuthorityKind::Wit, &self.wit_keys)
    }

    /// The state that introspection answers from, if it is enabled.
    pub(crate) fn introspection(&self) -> Option<&StateHandle> {
        self.has_introspection.then_some(&self.state)
    }

    /// The document at a path below the issuer of JWT-SVIDs.
    pub(crate) fn find(&self, path: &str) -> Found {
        let below = path.strip_prefix(SWARMS_PATH).unwrap_or_default();
        let (swarm, page) = below.split_at(below.find('/').unwrap_or(0));
        if self.state.local().swarms().get(swarm).is_none() {
            return Found::Missing;
        }
        let document = match page {
            CONFIGURATION_PATH => {
                let configuration = self.configuration(swarm);
                configuration.map(|json| Document::new(json, CONFIGURATION_MAX_AGE))
            }
            KEYS_PATH => Some(self.wag_keys()),
            WIT_KEYS_PATH => Some(self.wit_keys()),
            _ => None,
        };
        document.map_or(Found::Missing, Found::Document)
    }

    /// Parses keys only after a change: anybody may request them.
    fn keys(&self, kind: AuthorityKind, cache: &CachedKeys) -> Document {
        let mut authorities = self.state.local().authorities(kind);
        authorities.retain(|authority| authority.status() != AuthorityStatus::Revoked);
        let mut cached = cache.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((known, document)) = cached.as_ref()
            && *known == authorities
        {
            return document.clone();
        }
        let keys = authorities.iter().filter_map(|a| {
            JwtAuthority::new(&a.public_key, a.id.clone(), a.expires_at, a.tainted).ok()
        });
        let document = Document::new(oidc_jwks(&keys.collect::<Vec<_>>()), KEYS_MAX_AGE);
        *cached = Some((authorities, document.clone()));
        document
    }
}

/// The key of an authority of this cluster that is not revoked, and whether it is tainted.
pub fn own_key(directory: &Directory, kind: AuthorityKind, id: &str) -> Option<(PublicKey, bool)> {
    let mut authorities = directory.authorities_of(kind);
    let authority = authorities.find(|a| a.id == id && a.status() != AuthorityStatus::Revoked)?;
    let key = PublicKey::from_spki_der(&authority.public_key).ok()?;
    Some((key, authority.tainted))
}
