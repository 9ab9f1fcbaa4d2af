//! Writes the to-be-signed bytes of leaf certificates.
//!
//! A general library takes longer for this than the signature does. All leaf certificates have the
//! same structure, so this module writes it directly. The result is checked like any other
//! certificate.

use std::net::IpAddr;

use super::{IssuerFacts, Profile, Serial};
use crate::certificate::{KeyUsage, oid, time_contents};
use crate::der::{ReverseWriter, tag};
use crate::id::SpiffeId;
use crate::key::PublicKey;

/// Contents of a leaf certificate.
#[derive(Debug, Clone, Copy)]
pub struct Leaf<'a> {
    /// [`Profile::Server`], [`Profile::Agent`] or [`Profile::Workload`].
    pub profile: &'a Profile,
    /// The only URI name.
    pub id: &'a SpiffeId,
    /// The certified key.
    pub public_key: &'a PublicKey,
    /// DER of the subject, a Name that must not be empty.
    pub subject_der: &'a [u8],
    /// The serial number.
    pub serial: &'a Serial,
    /// Unix seconds, inclusive.
    pub not_before: i64,
    /// Unix seconds, inclusive.
    pub not_after: i64,
}

/// Approximate size of a certificate without DNS names.
const OCTETS: usize = 640;

/// The to-be-signed bytes of `leaf`, signed by `issuer`; `None` if a time is outside the years 1950
/// to 9999, or the profile is that of a signing certificate.
#[must_use]
pub fn write_leaf(leaf: &Leaf<'_>, issuer: &IssuerFacts) -> Option<Vec<u8>> {
    if leaf.profile.is_ca() {
        return None;
    }
    let not_before = time_contents(leaf.not_before)?;
    let not_after = time_contents(leaf.not_after)?;
    let algorithm = issuer.public_key().certificate_algorithm().identifier_der();
    let mut out = ReverseWriter::with_capacity(OCTETS);
    // RFC 5280 §4.1, from the last field to the first.
    out.wrap(tag::SEQUENCE, |tbs| {
        tbs.wrap(tag::constructed(3), |tbs| {
            tbs.wrap(tag::SEQUENCE, |list| extensions(list, leaf, issuer));
        });
        tbs.raw(leaf.public_key.spki_der());
        tbs.raw(leaf.subject_der);
        tbs.wrap(tag::SEQUENCE, |validity| {
            for (tag, text) in [&not_after, &not_before] {
                validity.value(*tag, text.as_bytes());
            }
        });
        tbs.raw(issuer.subject_der());
        tbs.raw(&algorithm);
        tbs.wrap(tag::INTEGER, |serial| {
            let magnitude = leaf.serial.as_bytes();
            serial.raw(magnitude);
            if magnitude.first().is_none_or(|first| first & 0x80 != 0) {
                serial.raw(&[0]);
            }
        });
        tbs.wrap(tag::constructed(0), |version| {
            version.value(tag::INTEGER, &[2])
        });
    });
    Some(out.finish())
}

/// In the same order as in `rcgen`, which writes signing certificates.
fn extensions(list: &mut ReverseWriter, leaf: &Leaf<'_>, issuer: &IssuerFacts) {
    extension(list, oid::BASIC_CONSTRAINTS, true, |value| {
        value.value(tag::SEQUENCE, &[]);
    });
    extension(list, oid::SUBJECT_KEY_ID, false, |value| {
        value.value(tag::OCTET_STRING, &leaf.public_key.ski());
    });
    extension(list, oid::EXTENDED_KEY_USAGE, false, |value| {
        value.wrap(tag::SEQUENCE, |purposes| {
            purposes.value(tag::OID, oid::CLIENT_AUTH);
            purposes.value(tag::OID, oid::SERVER_AUTH);
        });
    });
    extension(list, oid::KEY_USAGE, true, |value| {
        let usage = leaf.profile.key_usage(leaf.public_key);
        value.value(tag::BIT_STRING, &named_bits(usage));
    });
    // Not critical, because the subject is never empty (RFC 5280 §4.2.1.6).
    extension(list, oid::SUBJECT_ALT_NAME, false, |value| {
        value.wrap(tag::SEQUENCE, |names| {
            names.value(tag::primitive(6), leaf.id.as_str().as_bytes());
            for address in leaf.profile.ip_addresses().iter().rev() {
                match address {
                    IpAddr::V4(address) => names.value(tag::primitive(7), &address.octets()),
                    IpAddr::V6(address) => names.value(tag::primitive(7), &address.octets()),
                }
            }
            for name in leaf.profile.dns_names().iter().rev() {
                names.value(tag::primitive(2), name.as_bytes());
            }
        });
    });
    extension(list, oid::AUTHORITY_KEY_ID, false, |value| {
        value.wrap(tag::SEQUENCE, |fields| {
            fields.value(tag::primitive(0), issuer.ski())
        });
    });
}

fn extension(
    list: &mut ReverseWriter,
    id: &[u8],
    critical: bool,
    write: impl FnOnce(&mut ReverseWriter),
) {
    list.wrap(tag::SEQUENCE, |extension| {
        extension.wrap(tag::OCTET_STRING, write);
        if critical {
            extension.value(tag::BOOLEAN, &[0xff]);
        }
        extension.value(tag::OID, id);
    });
}

/// Contents of the BIT STRING for usages up to keyAgreement: the number of unused bits, then the
/// bits, beginning with bit 0.
fn named_bits(usage: KeyUsage) -> [u8; 2] {
    let mut octet = 0u8;
    for bit in 0..8 {
        if usage.has(1 << bit) {
            octet |= 0x80 >> bit;
        }
    }
    [
        u8::try_from(octet.trailing_zeros()).unwrap_or_default(),
        octet,
    ]
}
