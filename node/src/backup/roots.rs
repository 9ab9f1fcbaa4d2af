//! Whether a restored server can sign under a root that hosts trust.

use std::fmt;

use chancery_backup::Facts;
use chancery_hsm::{KeyId, KeyRef, SignerError};
use chancery_raft_store::epoch::KeptKeys;
use chancery_raft_store::model::{Authority, AuthorityStatus};
use chancery_server_config::{Config, Keys};

use super::key_files::{MemoryFile, OpenKeys};
use crate::local_verbs::second_process;

/// Whether the HSM has the key of an authority. An error says why it cannot be tried.
pub(crate) type InToken<'a> = &'a dyn Fn(&Authority) -> Result<bool, String>;

/// Why hosts will trust the restored server.
pub(crate) enum Continuation {
    /// It has the key of this authority.
    Key(Box<Authority>),
    /// The upstream CA signs its next authority.
    Upstream,
    /// Only the running server can tell, for this reason. It replaces no root by itself.
    Untried(String),
}

impl Continuation {
    pub(crate) fn find(
        config: &Config,
        facts: &Facts,
        now: i64,
        files: &[&OpenKeys],
        in_token: InToken<'_>,
    ) -> Option<Self> {
        let has_upstream =
            config.upstream.is_some() && facts.authorities.iter().any(Authority::has_upstream_root);
        let mut untried = None;
        // The upstream signs a new CA, which is better than an old one.
        for authority in facts
            .signing_authorities(now)
            .filter(|a| !has_upstream || signs(a))
        {
            let has_key = match config.keys {
                _ if files.iter().any(|keys| keys.has(authority)) => Ok(true),
                // A PIN that was refused must not be tried again.
                Keys::Pkcs11(_) if untried.is_none() && authority.backend == "pkcs11" => {
                    in_token(authority)
                }
                Keys::Plugin { .. } => {
                    Err("the keys of a plugin cannot be tried before the server runs".to_owned())
                }
                _ => Ok(false),
            };
            match has_key {
                Ok(true) if untried.is_none() => {
                    return Some(Self::Key(Box::new(authority.clone())));
                }
                Ok(_) => {}
                Err(why) => untried = Some(Self::Untried(why)),
            }
        }
        untried.or(has_upstream.then_some(Self::Upstream))
    }

    /// What the new cluster may rely on.
    pub(super) fn kept_keys(&self, config: &Config, facts: &Facts, now: i64) -> KeptKeys {
        match self {
            Self::Key(found) => {
                let is_next = found.node_id == 0
                    && found.status() == AuthorityStatus::Prepared
                    && !facts.signing_authorities(now).any(signs);
                match signs(found) || is_next {
                    true => KeptKeys::Current,
                    false => KeptKeys::Other(found.id.clone()),
                }
            }
            Self::Upstream if matches!(config.keys, Keys::Pkcs11(_)) => KeptKeys::None,
            Self::Upstream | Self::Untried(_) => KeptKeys::Current,
        }
    }
}

impl fmt::Display for Continuation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Key(authority) => write!(f, "the key of the CA {} is usable", authority.id),
            Self::Upstream => f.write_str("the upstream CA has the root, and must sign a new CA"),
            Self::Untried(why) => f.write_str(why),
        }
    }
}

fn signs(authority: &Authority) -> bool {
    authority.status() == AuthorityStatus::Active || authority.can_be_inherited()
}

/// Signs in a child process with the token of `config`.
pub(crate) fn in_token(config: &Config, authority: &Authority) -> Result<bool, String> {
    let Ok(id) = KeyId::try_from(authority.key_id.as_slice()) else {
        return Ok(false);
    };
    let key = KeyRef {
        id,
        label: authority.key_label.clone(),
    };
    let mut settings = config.to_table();
    settings.retain(|section, _| !["upstream", "recovery"].contains(&section));
    let file = MemoryFile::for_children(settings.to_string().as_bytes())
        .map_err(|error| error.to_string())?;
    match second_process(&file.path(), &key) {
        Ok(public) => Ok(public == authority.public_key),
        Err(error) if error.contains(&SignerError::NotFound { key }.to_string()) => Ok(false),
        Err(error) => Err(format!("the token failed: {error}")),
    }
}

/// Names the keys that would help.
pub(crate) fn missing(facts: &Facts, now: i64) -> String {
    let keys = String::from_iter(
        facts
            .signing_authorities(now)
            .map(|a| format!("\n  {} ({})", a.key_label, a.backend)),
    );
    let detail = match keys.is_empty() {
        true => "The backup has no CA that may still sign; check its age and this machine's clock."
            .to_owned(),
        false => format!("One of these keys is needed:{keys}"),
    };
    format!(
        "found no usable key for a root that hosts trust, so every host would be locked out. {detail}"
    )
}
