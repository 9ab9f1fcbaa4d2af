//! Verifies the OpenID Connect tokens with which people and CI jobs sign in, and the access tokens of
//! users for whom the agents of swarms act.
//!
//! | module | what it does |
//! | --- | --- |
//! | `settings` | `[sign_in]` in the server's configuration |
//! | `rules` | whether a provider still has the settings that admitted a sign-in |
//! | `verifier` | [`Verifier`]: finds the provider and its key, and verifies a token |
//! | `users` | [`UserTokens`]: verifies a user's access token |
//! | `issuer_keys` | [`IssuerKeys`]: verifies the signature of a platform's token |
//! | [`claims`] | the rules for claims, as a pure function |
//! | [`outsiders`] | events of forks at GitHub, and private accounts at Google |
//! | [`userinfo`] | the claims that an ID token leaves out |
//! | `key_set` | parses a provider's keys (JWKS) |
//! | `key_cache` | keeps the keys, and limits how often they are fetched |
//! | [`discovery`] | a provider's discovery document; `chancery login` uses it too |
//!
//! The verifier does not remember tokens. The replicated state makes sure that each sign-in token works once.

pub mod claims;
pub mod discovery;
mod issuer_keys;
mod key_cache;
mod key_set;
pub mod outsiders;
mod rules;
mod settings;
mod subject;
#[cfg(test)]
mod tests;
pub mod userinfo;
mod users;
mod verifier;

pub use claims::{GROUPS_MAX, SUBJECT_BYTES_MAX, UnknownGroups};
pub use issuer_keys::IssuerKeys;
pub use settings::{Kind, Provider, ProviderOptions, Settings};
pub use subject::subject;
pub use users::{UserToken, UserTokens, Wanted};
pub use verifier::{Verified, Verifier, VerifyError};

/// Parses `bytes` as a token, as its claims, as a key set and as a discovery document, for the fuzz
/// target.
pub fn read_as_every_input(bytes: &[u8]) {
    const ISSUER: &str = "https://id.example.org";

    let _ = discovery::Discovery::parse(ISSUER, bytes);
    let _ = key_set::KeySet::parse(bytes);
    if let Ok(text) = std::str::from_utf8(bytes) {
        let _ = chancery_identity::jws::Unverified::parse(text);
        let _ = userinfo::unverified_claims(text);
    }
    let Ok(claims) = serde_json::from_slice(bytes) else {
        return;
    };
    let wanted = Wanted {
        issuer: ISSUER,
        audience: "chancery",
        minter: "local",
        claim: "sub",
    };
    let _ = users::check(&wanted, None, &claims, 1_800_000_000);
    let people = Kind::People {
        username_claim: "email".into(),
        groups_claim: "groups".into(),
        scopes: Vec::new(),
        require_nonce: false,
    };
    let jobs = Kind::Jobs {
        claims: [("ref".into(), "main".into())].into(),
    };
    for kind in [people, jobs] {
        let provider = Provider {
            options: Default::default(),
            name: "corp".into(),
            issuer: ISSUER.into(),
            audience: "chancery".into(),
            ca_file: None,
            kind,
        };
        let _ = claims::check(&provider, &claims, &[0; 32], 1_800_000_000);
    }
}
