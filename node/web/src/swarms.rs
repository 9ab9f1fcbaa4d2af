//! The issuers of each swarm: their URLs, discovery documents and keys. One issues WIT-SVIDs and WAGs,
//! the other access tokens. They share no key, because many verifiers ignore a token's type.
//!
//! A swarm has an issuer of its own, so that an authorization server can trust one swarm and not
//! another. The key sets have only this cluster's authorities, not those of other clusters of the
//! trust domain.

use std::sync::{Arc, Mutex, PoisonError};

use chancery_cluster::state_handle::StateHandle;
use chancery_identity::bundle::{JwtAuthority, oidc_jwks};
use chancery_identity::id::SpiffeId;
use chancery_identity::key::PublicKey;
use chancery_raft_store::Directory;
use chancery_raft_store::model::{Authority, AuthorityKind, AuthorityStatus};
use serde_json::json;

use crate::introspection::{self, Introspection};
use crate::oidc::{
    ALGORITHMS, CONFIGURATION_MAX_AGE, CONFIGURATION_PATH, Discovery, KEYS_MAX_AGE, KEYS_PATH,
    METADATA_PATH,
};
use crate::site::{Document, Found};

/// Path of the swarms' issuers, below the issuer of JWT-SVIDs.
const SWARMS_PATH: &str = "/swarms/";

/// Path of the keys of WIT-SVIDs, below a swarm's issuer. They are not at `jwks_uri`, because a
/// WIT-SVID must never pass as a bearer token.
const WIT_KEYS_PATH: &str = "/wit-keys";

/// Path of the issuers of access tokens, below the issuer of JWT-SVIDs.
const OAUTH_PATH: &str = "/oauth/";

/// Path of the token endpoint, below the issuer of a swarm's access tokens.
pub const TOKEN_PATH: &str = "/token";

/// Path of a page that refuses every request. Some clients require an authorization endpoint.
const AUTHORIZE_PATH: &str = "/authorize";

/// The only `grant_type` of the token endpoint (RFC 7523 §2.1).
pub const GRANT_TYPE: &str = "urn:ietf:params:oauth:grant-type:jwt-bearer";

/// What the issuers offer.
#[derive(Clone, Debug, Default)]
pub struct Offers {
    /// Introspection, for these SPIFFE IDs and those below them; for anybody if the list is empty.
    pub introspection: Option<Vec<SpiffeId>>,
    /// Access tokens.
    pub access_tokens: bool,
    /// The token endpoint.
    pub token_endpoint: bool,
}

/// The issuers of all swarms. Cheap to clone.
#[derive(Clone)]
pub struct SwarmIssuers {
    state: StateHandle,
    /// The issuer of JWT-SVIDs without a final slash, if it is an HTTPS URL.
    base: Option<Arc<str>>,
    introspection: Option<Arc<Introspection>>,
    has_access_tokens: bool,
    has_token_endpoint: bool,
    access_keys: CachedKeys,
    wag_keys: CachedKeys,
    wit_keys: CachedKeys,
}

/// A key set with the authorities that it was made from.
type CachedKeys = Arc<Mutex<Option<(Vec<Arc<Authority>>, Document)>>>;

impl SwarmIssuers {
    /// Issuers below `jwt_issuer`. Swarms have none unless that is an HTTPS URL.
    pub fn new(state: StateHandle, jwt_issuer: Option<&str>, offers: Offers) -> Self {
        let base = jwt_issuer.filter(|issuer| Discovery::new(issuer, None).is_ok());
        let base = base.map(|issuer| issuer.trim_end_matches('/'));
        let introspection = base
            .zip(offers.introspection)
            .map(|(base, callers)| Introspection {
                state: state.clone(),
                url: format!("{base}{}", introspection::PATH),
                callers,
            });
        Self {
            state,
            base: base.map(Arc::from),
            introspection: introspection.map(Arc::new),
            has_access_tokens: offers.access_tokens,
            has_token_endpoint: offers.token_endpoint,
            access_keys: CachedKeys::default(),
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
        let issuer = self.issuer(swarm)?;
        let mut document = json!({
            "jwks_uri": format!("{issuer}{KEYS_PATH}"),
            "wit_jwks_uri": format!("{issuer}{WIT_KEYS_PATH}"),
            "issuer": issuer,
            // Required, but nobody logs in here.
            "authorization_endpoint": "",
            "response_types_supported": ["id_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": ALGORITHMS,
        });
        if let Some(introspection) = &self.introspection {
            document["introspection_endpoint"] = introspection.url.clone().into();
        }
        Some(format!("{document:#}"))
    }

    /// The `iss` claim of a swarm's access tokens, if this server issues them.
    pub fn access_issuer(&self, swarm: &str) -> Option<String> {
        let base = self.base.as_ref().filter(|_| self.has_access_tokens)?;
        Some(format!("{base}{OAUTH_PATH}{swarm}"))
    }

    /// The metadata of that issuer (RFC 8414 §2), which is also its discovery document.
    pub fn access_metadata(&self, swarm: &str) -> Option<String> {
        let issuer = self.access_issuer(swarm)?;
        let mut document = json!({
            "issuer": issuer,
            "jwks_uri": format!("{issuer}{KEYS_PATH}"),
            "authorization_endpoint": format!("{issuer}{AUTHORIZE_PATH}"),
            "response_types_supported": ["none"],
            "grant_types_supported": [],
            // OpenID Connect Discovery §3 requires these two.
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": ALGORITHMS,
        });
        if self.has_token_endpoint {
            document["token_endpoint"] = format!("{issuer}{TOKEN_PATH}").into();
            document["token_endpoint_auth_methods_supported"] = json!(["none"]);
            document["grant_types_supported"] = json!([GRANT_TYPE]);
            document["authorization_grant_profiles_supported"] =
                json!(["urn:ietf:params:oauth:grant-profile:wag"]);
        }
        if let Some(introspection) = &self.introspection {
            let method = if introspection.callers.is_empty() {
                "none"
            } else {
                "Bearer"
            };
            document["introspection_endpoint"] = format!("{issuer}{}", introspection::PATH).into();
            document["introspection_endpoint_auth_methods_supported"] = json!([method]);
        }
        Some(format!("{document:#}"))
    }

    /// The key set that verifies access tokens.
    pub fn access_keys(&self) -> Document {
        self.keys(AuthorityKind::Access, &self.access_keys)
    }

    /// The key set that verifies WAGs.
    pub fn wag_keys(&self) -> Document {
        self.keys(AuthorityKind::Wag, &self.wag_keys)
    }

    /// The key set that verifies WIT-SVIDs.
    pub fn wit_keys(&self) -> Document {
        self.keys(AuthorityKind::Wit, &self.wit_keys)
    }

    /// The introspection endpoint, if it is enabled.
    pub(crate) fn introspection(&self) -> Option<&Introspection> {
        self.introspection.as_deref()
    }

    /// The issuer of access tokens whose introspection endpoint has this path.
    pub(crate) fn introspected_issuer(&self, path: &str) -> Option<String> {
        match split(path)? {
            (OAUTH_PATH, swarm, introspection::PATH) => self.access_issuer(swarm),
            _ => None,
        }
    }

    /// The document at a path below the issuer of JWT-SVIDs.
    pub(crate) fn find(&self, path: &str) -> Found {
        let Some((section, swarm, page)) = split(path) else {
            return Found::Missing;
        };
        if self.state.local().swarms().get(swarm).is_none()
            || (section == OAUTH_PATH && !self.has_access_tokens)
        {
            return Found::Missing;
        }
        let cached = |json| Document::new(json, CONFIGURATION_MAX_AGE);
        let document = match (section, page) {
            (SWARMS_PATH, CONFIGURATION_PATH) => self.configuration(swarm).map(cached),
            (SWARMS_PATH, KEYS_PATH) => Some(self.wag_keys()),
            (SWARMS_PATH, WIT_KEYS_PATH) => Some(self.wit_keys()),
            (OAUTH_PATH, CONFIGURATION_PATH | METADATA_PATH) => {
                self.access_metadata(swarm).map(cached)
            }
            (OAUTH_PATH, KEYS_PATH) => Some(self.access_keys()),
            (OAUTH_PATH, AUTHORIZE_PATH) => {
                return Found::Refused(
                    "nobody logs in here; agents exchange a WAG at the token endpoint",
                );
            }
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

/// The swarm whose token endpoint has this path below the issuer of JWT-SVIDs.
pub fn of_token_endpoint(path: &str) -> Option<&str> {
    let (section, swarm, page) = split(path)?;
    ((section, page) == (OAUTH_PATH, TOKEN_PATH)).then_some(swarm)
}

/// Whether the `aud` claim of a WAG names this issuer of access tokens, or its token endpoint.
pub fn names_issuer(audience: &str, issuer: &str) -> bool {
    matches!(audience.strip_prefix(issuer), Some("" | TOKEN_PATH))
}

/// Whether the `aud` claim of a WAG ends like the swarm's issuer of access tokens, or its token
/// endpoint. Only for explaining a refusal: the host is not compared.
pub fn has_path_of_issuer(audience: &str, swarm: &str) -> bool {
    let page = audience.rsplit_once(OAUTH_PATH).map(|(_, page)| page);
    page.is_some_and(|page| names_issuer(page, swarm))
}

/// The section, the swarm and the page of a path below the issuer of JWT-SVIDs.
fn split(path: &str) -> Option<(&'static str, &str, &str)> {
    [SWARMS_PATH, OAUTH_PATH].into_iter().find_map(|section| {
        let below = path.strip_prefix(section)?;
        let (swarm, page) = below.split_at(below.find('/')?);
        Some((section, swarm, page))
    })
}

/// The key of an authority of this cluster that is neither revoked nor stolen, and whether it is tainted.
pub fn own_key(directory: &Directory, kind: AuthorityKind, id: &str) -> Option<(PublicKey, bool)> {
    let mut authorities = directory.authorities_of(kind);
    let authority = authorities.find(|a| {
        a.id == id && a.status() != AuthorityStatus::Revoked && !directory.is_stolen(a)
    })?;
    let key = PublicKey::from_spki_der(&authority.public_key).ok()?;
    Some((key, authority.tainted))
}
