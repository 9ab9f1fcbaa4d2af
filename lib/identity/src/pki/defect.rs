//! Why verifiers refuse a CA certificate by itself, for cases in which Go's error hides the cause.

use super::constraints::DIRECTORY;
use super::key::signature_algorithm;
use super::name::{Name, dotted};
use crate::certificate::{Certificate, Extension, oid};
use crate::der::{Reader, tag};

/// The cause and its remedy, in a sentence that names the certificate (DER).
#[must_use]
pub fn defect(der: &[u8]) -> Option<String> {
    let tbs = Certificate::parse_any(der).ok()?.tbs;
    // Nobody checks the signature of a root.
    let why = of_algorithm(tbs.signature_algorithm)
        .filter(|_| tbs.issuer != tbs.subject)
        .or_else(|| {
            tbs.extensions
                .others
                .iter()
                .find_map(of_constraints)
                .map(str::to_owned)
        })?;
    Some(format!(
        "certificate {:?} {why}",
        Name::parse(tbs.subject).ok()?.to_string()
    ))
}

fn of_algorithm(raw: &[u8]) -> Option<String> {
    if signature_algorithm(raw).ok()?.is_some() {
        return None;
    }
    let id = dotted(
        Reader::new(raw)
            .nested(tag::SEQUENCE)
            .ok()?
            .contents(tag::OID)
            .ok()?,
    );
    let (name, instead) = match &*id {
        "1.2.840.113549.1.1.5" | "1.2.840.10045.4.1" | "1.3.14.3.2.29" => ("SHA-1", "SHA-256"),
        "1.2.840.113549.1.1.4" => ("MD5", "SHA-256"),
        "1.2.840.113549.1.1.10" => (
            "RSA-PSS and an unusual salt length or hash",
            "SHA-256 and a salt of 32 bytes",
        ),
        other => (other, "ECDSA or RSA, and SHA-256"),
    };
    Some(format!(
        "is signed with {name}, which Go refuses; have it signed with {instead}"
    ))
}

fn of_constraints(extension: &Extension<'_>) -> Option<&'static str> {
    if extension.id != oid::NAME_CONSTRAINTS {
        return None;
    }
    let mut lists = Reader::new(extension.value).nested(tag::SEQUENCE).ok()?;
    while let Ok(list) = lists.any() {
        let mut list = Reader::new(list.contents);
        while let Ok(base) = list
            .nested(tag::SEQUENCE)
            .and_then(|mut subtree| subtree.any())
        {
            if base.tag == tag::primitive(7) && !matches!(base.contents.len(), 8 | 32) {
                return Some(
                    "has a name constraint with an empty or invalid IP range, which Go refuses; have it issued without that range",
                );
            }
            if extension.critical && [DIRECTORY, tag::constructed(0)].contains(&base.tag) {
                return Some(
                    "has critical name constraints on directory names or UPNs, which Go refuses; have it issued without them",
                );
            }
        }
    }
    None
}
