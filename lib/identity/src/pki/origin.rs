//! Finds the root from which a chain comes, by signatures alone.

use std::cmp::Reverse;

use super::key::signature_algorithm;
use super::{CERTIFICATE_BYTES_MAX, SubjectKey};
use crate::bundle::X509Authority;
use crate::certificate::Certificate;

/// Certificates of a chain that are read.
const CHAIN_MAX: usize = 16;

/// Where a chain comes from.
#[derive(Debug, Clone, Copy)]
pub struct Origin<'a> {
    /// The root.
    pub root: &'a X509Authority,
    /// Unix second at which the first certificate on the path expires, the root included.
    pub not_after: i64,
}

/// Follows the signatures from the first certificate of `chain` to one of `roots`.
///
/// This is for the holder of a certificate. It ignores constraints and unknown critical extensions,
/// which the holder's peers may understand. Never authenticate a peer with it.
#[must_use]
pub fn origin<'a>(chain: &[Vec<u8>], roots: &'a [X509Authority]) -> Option<Origin<'a>> {
    let mut child = parse(chain.first()?)?;
    let others = chain.iter().take(CHAIN_MAX).skip(1);
    let mut others: Vec<_> = others.filter_map(|der| parse(der)).collect();
    let mut roots: Vec<_> = roots
        .iter()
        .filter_map(|root| Some((root, parse(root.der())?)))
        .collect();
    let mut not_after = child.tbs.not_after.at;
    loop {
        // Roots often share a name, and a renewed root may keep its key.
        roots.sort_by_key(|(_, root)| Reverse((names_key(&child, root), root.tbs.not_after.at)));
        if let Some((root, parsed)) = roots.iter().find(|(_, root)| has_signed(root, &child)) {
            let not_after = not_after.min(parsed.tbs.not_after.at);
            return Some(Origin { root, not_after });
        }
        child = others.remove(others.iter().position(|ca| has_signed(ca, &child))?);
        not_after = not_after.min(child.tbs.not_after.at);
    }
}

fn parse(der: &[u8]) -> Option<Certificate<'_>> {
    (der.len() <= CERTIFICATE_BYTES_MAX).then(|| Certificate::parse_any(der).ok())?
}

fn names_key(child: &Certificate<'_>, parent: &Certificate<'_>) -> bool {
    let named = child.tbs.extensions.authority_key_id.as_ref();
    let own = parent.tbs.extensions.subject_key_id.as_ref();
    named.and_then(|id| id.value) == own.map(|id| id.value)
}

fn has_signed(parent: &Certificate<'_>, child: &Certificate<'_>) -> bool {
    if parent.tbs.subject != child.tbs.issuer {
        return false;
    }
    let algorithm = signature_algorithm(child.signature_algorithm);
    match (SubjectKey::parse(parent.tbs.spki), algorithm) {
        (Ok(key), Ok(Some(algorithm))) => key.has_signed(algorithm, child.tbs.raw, child.signature),
        _ => false,
    }
}
