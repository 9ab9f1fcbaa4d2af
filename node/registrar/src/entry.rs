//! Checks the fields of declared entries, and derives their IDs.
//!
//! An ID is `k8s.CLUSTER.DIGEST`. The digest covers what makes two entries similar: parent, SPIFFE ID
//! and selectors. So every leader derives the same ID, and recognizes the entries of its predecessor.

use std::collections::BTreeSet;

use aws_lc_rs::digest::{Context, SHA256};
use chancery_base::duration::parse_duration;
use chancery_identity::entry::validate_hint;
use chancery_identity::id::{SpiffeId, TrustDomain};
use chancery_identity::{dns, selector};
use chancery_raft_store::model::{Agent, Entry, Selector};
use prost::Message as _;

use crate::Settings;

const DIGEST_BYTES: usize = 16;

/// The fields that are given or rendered as text.
pub(crate) struct Names {
    pub(crate) spiffe_id: String,
    pub(crate) parent_id: String,
    pub(crate) selectors: Vec<String>,
    pub(crate) dns_names: Vec<String>,
}

/// An ID for an error, which viewers can read. A join token in it may be unused.
pub(crate) fn without_token(id: &str) -> String {
    match id.split_once(Agent::JOIN_TOKEN_PATH) {
        Some((start, _)) => format!("{start}{}TOKEN", Agent::JOIN_TOKEN_PATH),
        None => id.to_owned(),
    }
}

/// A valid entry with `names`, and with the other fields of `base`.
pub(crate) fn build(settings: &Settings, names: Names, base: &Entry) -> Result<Entry, String> {
    let path = |what: &str, text: &str, require: fn(&SpiffeId, &TrustDomain) -> _| {
        let id = SpiffeId::parse(text)
            .and_then(|id| Result::map(require(&id, &settings.trust_domain), |()| id));
        id.map(|id| id.path().to_owned())
            .map_err(|error| format!("invalid {what} {:?}: {error}", without_token(text)))
    };
    let mut entry = Entry {
        spiffe_path: path("SPIFFE ID", &names.spiffe_id, SpiffeId::require_workload)?.into(),
        parent_path: path("parent ID", &names.parent_id, SpiffeId::require_member)?.into(),
        ..base.clone()
    };
    for text in BTreeSet::from_iter(names.selectors) {
        let parsed = selector::Selector::parse(&text)
            .map_err(|error| format!("invalid selector {text:?}: {error}"))?;
        entry.selectors.push(Selector {
            kind: parsed.kind().to_owned(),
            value: parsed.value().to_owned(),
        });
    }
    // In their order: the first one becomes the common name.
    let mut seen = BTreeSet::new();
    for name in names.dns_names.iter().filter(|name| seen.insert(*name)) {
        dns::validate(name).map_err(|error| format!("invalid DNS name {name:?}: {error}"))?;
        entry.dns_names.push(name.clone());
    }
    validate_hint(&entry.hint).map_err(|error| error.to_string())?;
    let first = entry
        .selectors
        .first()
        .ok_or("selectors: at least one is required")?;
    if entry.store_svid && entry.selectors.iter().any(|other| other.kind != first.kind) {
        return Err("selectors: must have one type if storeSVID is set".into());
    }
    entry.id = id_of(&settings.name, &entry).into();
    if entry.encoded_len() > Entry::BYTES_MAX {
        return Err(format!(
            "the entry is larger than {} bytes",
            Entry::BYTES_MAX
        ));
    }
    Ok(entry)
}

/// The ID that the registrar of `cluster` gives to this entry and to similar ones.
pub(crate) fn id_of(cluster: &str, entry: &Entry) -> String {
    let selectors = BTreeSet::from_iter(&entry.selectors)
        .into_iter()
        .flat_map(|s| [s.kind.as_str(), &s.value]);
    let mut digest = Context::new(&SHA256);
    for part in [entry.parent_path.as_str(), &entry.spiffe_path]
        .into_iter()
        .chain(selectors)
    {
        digest.update(&(part.len() as u64).to_be_bytes());
        digest.update(part.as_bytes());
    }
    format!(
        "k8s.{cluster}.{}",
        hex::encode(&digest.finish().as_ref()[..DIGEST_BYTES])
    )
}

/// Whether the registrar of `cluster` created the entry with this ID.
pub(crate) fn is_owned(cluster: &str, id: &str) -> bool {
    cluster_of(id) == Some(cluster)
}

/// The Kubernetes cluster whose registrar creates entries with IDs like this one.
pub fn cluster_of(id: &str) -> Option<&str> {
    let (name, digest) = id.strip_prefix("k8s.")?.rsplit_once('.')?;
    let is_digest =
        digest.len() == 2 * DIGEST_BYTES && digest.bytes().all(|b| b.is_ascii_hexdigit());
    is_digest.then_some(name)
}

/// A lifetime in seconds; 0 for the server's default.
pub(crate) fn seconds(field: &str, text: &str) -> Result<i32, String> {
    if text.is_empty() {
        return Ok(0);
    }
    let duration = parse_duration(text).map_err(|error| format!("{field}: {error}"))?;
    i32::try_from(duration.as_secs()).map_err(|_| format!("{field}: is too long"))
}

/// The names of `federatesWith`.
pub(crate) fn trust_domains(names: &[String]) -> Result<Vec<String>, String> {
    let parsed = names
        .iter()
        .map(|name| match TrustDomain::parse_name_or_id(name) {
            Ok(domain) => Ok(domain.to_string()),
            Err(error) => Err(format!("federatesWith: {name:?}: {error}")),
        });
    Ok(parsed
        .collect::<Result<BTreeSet<_>, _>>()?
        .into_iter()
        .collect())
}
